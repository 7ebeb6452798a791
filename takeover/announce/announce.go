// Package announce speaks ARP (RFC 826, RFC 5227) and neighbour discovery (RFC 4861) for the virtual IPs.
//
// An Announcer tells the neighbours that this host has an address, and after a takeover also tells clients that their connections are lost.
// FindConflict checks whether another host has an address. SilentRouters, NextHop and RemoveNeighbours work with the kernel's neighbour
// table. Package vip adds the addresses.
//
// # Liveness probes
//
// A standby sends liveness probes to learn whether the active gateway's data plane still serves (liveness.go;
// docs/design/cluster.md has the reason). These rules apply:
//
//   - The data plane answers itself, and opens no connection. Otherwise, servers would see the probes, and the probes would count
//     towards `maxconn`.
//   - It answers only if the host's firewall admits the probe like a client. Otherwise, a gateway whose firewall blocks all
//     clients would keep the virtual IP.
//   - Only the marked SYN-ACK counts. Otherwise, a firewall that rejects the probe, or a SYN proxy, would keep a dead gateway
//     active forever.
//   - A shard with a lease gets no probes. Otherwise, a gateway that has lost the voters would keep the address for five leases.
//     The lease already protects it from a false alarm.
package announce

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"sttcp/takeover/vip"
)

// Announcer announces the virtual IPs on this host to its neighbours, by gratuitous ARP and unsolicited
// neighbour advertisements. Its methods may be called concurrently.
type Announcer struct {
	log   *slog.Logger
	pause func(n int) time.Duration // returns the time between rounds n and n+1; tests replace it
	wire  *frameSender
	links *vip.Watcher
	done  chan struct{} // closed by Close

	mu      sync.Mutex
	closed  bool
	current map[interfaceAddr]*announcement
	devices map[string]device // state of the interfaces at their last change
	running sync.WaitGroup    // counts the goroutines that repeat announcements
}

// interfaceAddr is an address on an interface.
type interfaceAddr struct {
	ip    netip.Addr
	iface string
}

func (a interfaceAddr) String() string { return a.ip.String() + " of " + a.iface }

func locations(addrs []vip.Addr) []interfaceAddr {
	out := make([]interfaceAddr, 0, len(addrs))
	for _, a := range addrs {
		out = append(out, interfaceAddr{a.IP(), a.Interface})
	}
	return out
}

// announcement is the repeated announcement of one address.
type announcement struct {
	interfaceAddr
	stop   chan struct{}
	failed bool // the last round failed; used by one goroutine at a time
}

// New returns an Announcer for the network namespace of the calling thread. It opens the sockets in advance, so that a
// takeover need not wait for them. The interfaces of addrs may still be missing. It needs CAP_NET_RAW.
func New(addrs []vip.Addr, log *slog.Logger) (*Announcer, error) {
	a := &Announcer{log: log, pause: pause, current: map[interfaceAddr]*announcement{}, devices: map[string]device{}}
	a.done = make(chan struct{})
	var err error
	if a.wire, err = openWire(0); err != nil {
		return nil, fmt.Errorf("prepare announcing virtual IPs: %w", err)
	}
	for _, x := range addrs {
		a.devices[x.Interface], _ = a.wire.device(x.Interface) // zero while the interface is missing
	}
	if a.links, err = vip.Watch(func(string) { a.linksChanged() }); err != nil {
		return nil, fmt.Errorf("prepare announcing virtual IPs: %w", errors.Join(err, a.wire.close()))
	}
	return a, nil
}

// Announce announces addresses immediately, several times within 5 s, and then every 30 s until Stop. It also announces them when their
// interface comes back up. It returns after the first round has been sent. Errors are logged, and the next round follows anyway.
func (a *Announcer) Announce(addrs []vip.Addr) {
	a.mu.Lock()
	fresh := a.replace(locations(addrs))
	a.mu.Unlock()
	a.start(fresh)
}

// Repeat starts the rounds of Announce again, for those addresses that are currently being announced.
func (a *Announcer) Repeat(addrs []vip.Addr) { a.again(locations(addrs)) }

func (a *Announcer) again(list []interfaceAddr) {
	a.mu.Lock()
	list = slices.DeleteFunc(list, func(s interfaceAddr) bool { return a.current[s] == nil })
	fresh := a.replace(list) // under the same lock, or this could undo a Stop
	a.mu.Unlock()
	a.start(fresh)
}

// Stop stops announcing the addresses. A frame that is already being sent may still go out.
func (a *Announcer) Stop(addrs []vip.Addr) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, s := range locations(addrs) {
		a.stop(s)
	}
}

// stop stops one announcement. The caller holds mu.
func (a *Announcer) stop(s interfaceAddr) {
	if an := a.current[s]; an != nil {
		close(an.stop)
		delete(a.current, s)
	}
}

// Up reports whether the interfaces of these addresses are up and have a carrier.
func (a *Announcer) Up(addrs []vip.Addr) bool {
	addrs = slices.CompactFunc(slices.Clone(addrs), func(x, y vip.Addr) bool { return x.Interface == y.Interface })
	return !slices.ContainsFunc(addrs, func(x vip.Addr) bool {
		d, err := a.wire.device(x.Interface)
		return err != nil || !d.up
	})
}

// Close stops all announcements and closes the sockets.
func (a *Announcer) Close() error {
	a.mu.Lock()
	if a.closed {
		a.mu.Unlock()
		return nil
	}
	a.closed = true
	close(a.done)
	for s := range a.current {
		a.stop(s)
	}
	a.mu.Unlock()
	err := a.links.Close() // it waits for linksChanged
	a.running.Wait()
	return errors.Join(err, a.wire.close())
}

// start sends the first round of new announcements and starts their repetition.
func (a *Announcer) start(fresh []*announcement) {
	for _, an := range fresh {
		a.send(an)
	}
	for _, an := range fresh {
		go a.repeat(an)
	}
}

// replace registers new announcements in place of running ones. The caller holds mu, and must pass the result to start.
func (a *Announcer) replace(list []interfaceAddr) (fresh []*announcement) {
	if a.closed {
		return nil
	}
	for _, s := range list {
		a.stop(s)
		an := &announcement{interfaceAddr: s, stop: make(chan struct{})}
		a.current[s] = an
		a.running.Add(1)
		fresh = append(fresh, an)
	}
	return fresh
}

// pause returns the time between rounds n and n+1. Rounds follow 10, 50 and 200 ms, 1 s and 5 s
// after the first one, then every 30 s. The early ones replace frames that are lost while the
// network changes. The late ones are for devices whose ARP entries expire.
func pause(n int) time.Duration {
	after := []time.Duration{0, 10 * time.Millisecond, 50 * time.Millisecond, 200 * time.Millisecond, time.Second, 5 * time.Second}
	if n+1 < len(after) {
		return after[n+1] - after[n]
	}
	return 30 * time.Second
}

// repeat sends the rounds after the first one, until the announcement is stopped.
func (a *Announcer) repeat(an *announcement) {
	defer a.running.Done()
	for n := 0; ; n++ {
		select {
		case <-an.stop:
			return
		case <-time.After(a.pause(n)):
			a.send(an)
		}
	}
}

func (a *Announcer) send(an *announcement) {
	d, err := a.wire.device(an.iface)
	if err == nil {
		for _, frame := range claims(an.ip, d.mac) {
			err = errors.Join(err, a.wire.send(d, frame))
		}
	}
	if err != nil && !an.failed {
		a.log.Warn("virtual IP cannot be announced; trying again", "address", an.interfaceAddr, "error", err)
	}
	an.failed = err != nil
}

// linksChanged repeats the announcements on interfaces that have returned or have a new MAC address.
func (a *Announcer) linksChanged() {
	a.mu.Lock()
	var back []interfaceAddr
	for name, was := range a.devices { // zero if the interface is missing
		is, _ := a.wire.device(name) // zero if the interface has disappeared
		a.devices[name] = is
		if is == was || !is.up {
			continue
		}
		for s := range a.current {
			if s.iface == name {
				back = append(back, s)
			}
		}
	}
	a.mu.Unlock()
	a.again(back)
}
