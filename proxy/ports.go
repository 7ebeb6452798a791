package proxy

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/proxy/datapath"
	"sttcp/proxy/health"
)

const (
	portTimeout = time.Second // for a connection that checks a server's port
	// exitDelay is the time between two checks of a port. A program that exits can close its listening socket last.
	exitDelay = 20 * time.Millisecond
)

// portChecks finds out whether a server that has closed a connection still runs. Requests for the same port share
// a check, but never one that began before them.
type portChecks struct {
	plane *Controller

	mu      sync.Mutex                              // guards waiting
	waiting map[netip.AddrPort][]datapath.PortCheck // has a key for each port that is being checked
}

func newPortChecks(p *Controller) *portChecks {
	return &portChecks{plane: p, waiting: map[netip.AddrPort][]datapath.PortCheck{}}
}

// CheckPort answers a request of the plane by the command PortOpen or PortRefuses.
func (a *answers) CheckPort(c datapath.PortCheck) {
	if s := a.plane.service(c.Service); s != nil && a.plane.isFTPData(s, c.Port) && s.find(c.Server) >= 0 {
		c.Addr = s.serverAddr(s.find(c.Server)) // FTP data ports accept only one connection
	}
	a.ports.request(c)
}

func (p *portChecks) request(c datapath.PortCheck) {
	p.mu.Lock()
	defer p.mu.Unlock()
	waiting, running := p.waiting[c.Addr]
	p.waiting[c.Addr] = append(waiting, c)
	if !running {
		go p.serve(c.Addr)
	}
}

// serve checks a port until no request waits.
func (p *portChecks) serve(addr netip.AddrPort) {
	for requests := p.take(addr); len(requests) > 0; requests = p.take(addr) {
		kind := datapath.PortOpen
		if hasExited(addr) {
			kind = datapath.PortRefuses
		}
		for _, c := range requests {
			if err := p.plane.datapath.SendCommand(c.ID, datapath.Command{Kind: kind, Leg: c.Leg}); err != nil {
				p.plane.log.Error("the plane does not know whether a server's port is open", "server", addr, "error", err)
			}
		}
	}
}

// take returns the requests for a port. If there are none, the caller must stop serving it.
func (p *portChecks) take(addr netip.AddrPort) []datapath.PortCheck {
	p.mu.Lock()
	defer p.mu.Unlock()
	requests := p.waiting[addr]
	if p.waiting[addr] = nil; len(requests) == 0 {
		delete(p.waiting, addr)
	}
	return requests
}

// hasExited reports whether a port refuses connections, now or a moment later.
func hasExited(addr netip.AddrPort) bool {
	refuses := func() bool { return errors.Is(health.Port(context.Background(), addr, portTimeout), unix.ECONNREFUSED) }
	if refuses() {
		return true
	}
	time.Sleep(exitDelay)
	return refuses()
}
