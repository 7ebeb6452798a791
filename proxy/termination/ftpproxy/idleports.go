package ftpproxy

import (
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"sttcp/proxy/support/clientnet"
)

// unusedPassivePorts holds the passive ports of sessions that are waiting for their next command or data connection. The
// servers usually see only the gateway's address, so they cannot keep one client from holding all ports. Its methods may be
// called concurrently.
type unusedPassivePorts struct {
	mu  sync.Mutex
	all map[*unusedPassivePort]bool
}

// unusedPassivePort is a passive port that no transfer uses yet.
type unusedPassivePort struct {
	holder   clientnet.ID
	since    time.Time
	listener net.Listener
	legs     []*leg // a server keeps its port until the leg ends
}

// offer makes a port available to reclaim until withdraw is called.
func (p *unusedPassivePorts) offer(port *unusedPassivePort) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.all == nil {
		p.all = map[*unusedPassivePort]bool{}
	}
	p.all[port] = true
}

// withdraw ends an offer and reports whether the session still has its port.
func (p *unusedPassivePorts) withdraw(port *unusedPassivePort) (isKept bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	isKept = p.all[port]
	delete(p.all, port)
	return isKept
}

// reclaim frees the oldest ports of the client network that holds the most, until it and the needy client network could hold
// the same number. Freeing a single port would not be enough, because vsftpd tries only a few random ports.
func (p *unusedPassivePorts) reclaim(needy clientnet.ID) (heaviest clientnet.ID, hasFreed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	held := map[clientnet.ID][]*unusedPassivePort{}
	for _, port := range slices.SortedFunc(maps.Keys(p.all), func(a, b *unusedPassivePort) int { return a.since.Compare(b.since) }) {
		held[port.holder] = append(held[port.holder], port)
		if len(held[port.holder]) > len(held[heaviest]) {
			heaviest = port.holder
		}
	}
	surplus := (len(held[heaviest]) - len(held[needy])) / 2
	for _, port := range held[heaviest][:surplus] {
		delete(p.all, port)
		_ = port.listener.Close()
		for _, l := range port.legs {
			l.drop() // the session's next command opens a new leg
		}
	}
	return heaviest, surplus > 0
}

// offerIdlePort lets other clients take the session's passive port, if it has one, until the returned function is called.
func (s *session) offerIdlePort() (withdraw func()) {
	if s.listener == nil {
		return func() {}
	}
	port := &unusedPassivePort{clientnet.Of(s.realClient.From.Addr()), time.Now(), s.listener, slices.Collect(maps.Values(s.legs))}
	s.idlePorts.offer(port)
	return func() {
		if !s.idlePorts.withdraw(port) {
			s.closeDataPort()
		}
	}
}
