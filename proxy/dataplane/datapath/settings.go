package datapath

import (
	"fmt"
	"math"
	"sync/atomic"

	"sttcp/proxy/types/conn"
)

// RuntimeSettings holds the service settings that change without a reload. They are words of the map `global`, so they need no lock and
// survive a restart of the daemon.
type RuntimeSettings struct{ globals *planeGlobals }

// Active returns the server whose responses the clients of a stateful service get, or NoServer. The data plane keeps this state while no
// daemon is running. It switches to NoServer if the active server may have lost data.
func (s *RuntimeSettings) Active(service uint16) uint16 {
	if service > maxID || s.globals.Silence[service].Slot != 0 {
		return NoServer
	}
	return s.globals.Active[service] - 1
}

// activate stores the active server. The caller must have checked the service's number.
func (s *RuntimeSettings) activate(service, server uint16) {
	s.globals.Active[service] = server + 1 // NoServer is stored as 0
	s.SetRefusing(service, false)
	s.globals.Silence[service].Slot = 0
}

// SetFrozen starts or ends a freeze of a service. During a freeze the data plane forwards no new client data and advertises a zero window.
func (s *RuntimeSettings) SetFrozen(service uint16, frozen bool) (wasFrozen bool) {
	service &= maxID
	wasFrozen = s.globals.Frozen[service] != 0
	if !wasFrozen {
		s.globals.Unsettled[service] = 1
	}
	s.globals.Frozen[service] = conn.Flag(frozen)
	return wasFrozen
}

// MarkSafeToCopy records that the servers of a frozen service have answered all requests, so that their data can be copied.
func (s *RuntimeSettings) MarkSafeToCopy(service uint16) { s.globals.Unsettled[service&maxID] = 0 }

// IsSafeToCopy reports whether a frozen service's data is still safe to copy: MarkSafeToCopy was called during this freeze, and since then
// no client has received a response, and no other gateway has served the service. The data plane tracks this even while no daemon is
// running.
func (s *RuntimeSettings) IsSafeToCopy(service uint16) bool {
	return s.globals.Frozen[service&maxID] != 0 && s.globals.Unsettled[service&maxID] == 0
}

// SetHolding sets whether the data plane holds back new client data on all connections of a service that has a session.
func (s *RuntimeSettings) SetHolding(service uint16, on bool) {
	s.globals.Sessions[service&maxID].Settling = conn.Flag(on)
}

// SetGate opens or closes the gate of a stateful service and returns the previous setting. While the gate is open, responses do not wait
// for the backup. Open it once the backup is marked as diverged on disk. The setting survives a restart of the daemon.
func (s *RuntimeSettings) SetGate(service uint16, open bool) (wasOpen bool) {
	c := &s.globals.Comparison[service&maxID]
	wasOpen = c.GateOpen != 0
	c.GateOpen = conn.Flag(open)
	return wasOpen
}

// LimitOptions limits the TCP options and the MSS that new connections of a service can negotiate. The limit survives a
// restart of the daemon.
func (s *RuntimeSettings) LimitOptions(service uint16, most conn.TCPOptions) {
	limit := &s.globals.OptionLimit[service]
	limit.Mss = most.MSS
	limit.Lacking = uint16(conn.BindingOptions &^ most.Flags)
}

// requireLease sets whether a service needs a lease. That also applies to its open connections.
func (s *RuntimeSettings) requireLease(service uint16, isRequired bool) {
	const endless = math.MaxUint64
	if isRequired {
		atomic.CompareAndSwapUint64(&s.globals.Lease[service], endless, 0)
	} else {
		atomic.StoreUint64(&s.globals.Lease[service], endless)
	}
}

// SetLease sets when this gateway's lease for a service expires, in nanoseconds of CLOCK_BOOTTIME. If the service has Leased
// set, the data plane stops answering its clients at that time. SetLease fails only if service is above maxID.
func (s *RuntimeSettings) SetLease(service uint16, until uint64) error {
	if service > maxID {
		return fmt.Errorf("set lease of service %d: the number must be at most %d", service, maxID)
	}
	atomic.StoreUint64(&s.globals.Lease[service], until)
	return nil
}

// SetGreeting tells the data plane the length of the greeting of a stateful service's servers, if that is known.
func (s *RuntimeSettings) SetGreeting(service uint16, length int, isKnown bool) {
	var value uint16
	if isKnown {
		value = uint16(min(length+1, math.MaxUint16))
	}
	if published := &s.globals.Greeting[service&maxID]; *published != value { // all CPUs read this memory
		*published = value
	}
}

// SetRefusing makes the data plane reset all connections of a service, each at its next packet or command. SetActive cancels this.
func (s *RuntimeSettings) SetRefusing(service uint16, on bool) {
	s.globals.Refuses[service&maxID] = conn.Flag(on)
}
