package host

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"sttcp/proxy/operator/status"
	"sttcp/takeover/announce"
	"sttcp/takeover/vip"
)

// Standalone is the DesiredAddresses of a gateway without a cluster, whose host has all addresses.
type Standalone struct {
	host *Addresses

	mu      sync.Mutex
	missing map[vip.Addr]error // the addresses that could not be added, with the reasons; claim replaces the whole map
}

// NewStandalone returns a DesiredAddresses that has added no address yet.
func NewStandalone(host *Addresses) *Standalone { return &Standalone{host: host} }

// AddAll adds the addresses to the host and announces them. It may have added some addresses even if it fails.
func (s *Standalone) AddAll(ctx context.Context, plane DataPlane) (added []vip.Addr, err error) {
	all := MovingAddrs(s.host.cfg)
	if err := s.host.addressFuncs.CheckConflict(all); err != nil {
		return nil, err
	}
	if added, err = s.host.ensure(ctx, plane, all); err != nil {
		return added, err
	}
	s.host.Announcer.Announce(all)
	s.host.log.Debug("virtual IPs added", "addresses", added)
	return added, nil
}

// AddAvailable adds and announces the addresses that the host can have now. The other addresses become findings, and are retried.
func (s *Standalone) AddAvailable() {
	all := MovingAddrs(s.host.cfg)
	s.claim(all)
	s.host.Announcer.Announce(s.withoutMissing(all))
}

// WithWanted implements DesiredAddresses. It first retries the missing addresses.
func (s *Standalone) WithWanted(restore func([]vip.Addr)) {
	s.claimAgain()
	restore(s.withoutMissing(MovingAddrs(s.host.cfg)))
}

func (s *Standalone) whyMissing() map[vip.Addr]error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.missing
}

// Findings returns a finding for each missing address.
func (s *Standalone) Findings() (out []status.Finding) {
	for a, reason := range s.whyMissing() {
		out = append(out, status.Findingf(status.AddressMissing, "address %v is not served until this problem is fixed: %v", a, reason))
	}
	slices.SortFunc(out, func(a, b status.Finding) int { return strings.Compare(a.Text, b.Text) })
	return out
}

// withoutMissing returns addrs without the addresses that could not be added to the host.
func (s *Standalone) withoutMissing(addrs []vip.Addr) []vip.Addr {
	reasons := s.whyMissing()
	return slices.DeleteFunc(slices.Clone(addrs), func(a vip.Addr) bool { return reasons[a] != nil })
}

// claim adds addrs to the host. It records in s.missing each address that another host has, or that cannot be added.
func (s *Standalone) claim(addrs []vip.Addr) {
	prev, reasons := s.whyMissing(), map[vip.Addr]error{}
	for len(addrs) > 0 {
		conflict, hasConflict := errors.AsType[announce.Conflict](s.host.addressFuncs.CheckConflict(addrs)) // Ensure reports a missing interface
		if !hasConflict {
			break
		}
		reasons[conflict.Addr] = conflict
		addrs = slices.DeleteFunc(slices.Clone(addrs), func(a vip.Addr) bool { return a == conflict.Addr })
	}
	if _, err := s.host.addressFuncs.Ensure(addrs); err != nil {
		for _, a := range addrs { // one failing address must not block the others
			if _, err := s.host.addressFuncs.Ensure([]vip.Addr{a}); err != nil {
				reasons[a] = err
			}
		}
	}
	for a, reason := range reasons {
		if prev[a] == nil {
			s.host.log.Error("cannot add an address of a virtual IP; will retry", "address", a, "error", reason)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.missing = reasons
}

// claimAgain tries to add the missing addresses.
func (s *Standalone) claimAgain() {
	addrs := slices.Collect(maps.Keys(s.whyMissing()))
	if len(addrs) == 0 {
		return
	}
	s.claim(addrs)
	if added := s.withoutMissing(addrs); len(added) > 0 {
		s.host.log.Info("virtual IPs added", "addresses", added)
		s.host.Announcer.Announce(added)
	}
}
