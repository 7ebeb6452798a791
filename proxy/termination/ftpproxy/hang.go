package ftpproxy

import (
	"context"
	"slices"
	"time"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination/ftpproxy/wire"
	"sttcp/proxy/types/conn"
)

// This file detects a hung server. Its kernel still passes the default health check, and silence alone proves nothing: the
// server may be listing a huge directory or waiting for a file lock. After half of lag.limit without a reply, the gateway
// therefore opens a new connection. The server is considered hung if it sends no greeting within the other half while another
// server does.

// greetingProbe is one attempt to get a server's greeting. All sessions share it.
type greetingProbe struct {
	began time.Time
	done  chan struct{} // closed when the fields below are set

	hasGreeted bool
	isSilent   bool // the server's kernel accepted the connection, but no greeting followed
}

// await records that the session is waiting for the server until the returned function is called.
func (l *leg) await() (end func()) {
	l.waits.Add(1)
	l.silence.Reset(l.service.LagLimit() / 2)
	return func() {
		l.waits.Add(1)
		l.silence.Stop()
	}
}

// examineSilence abandons the leg if its server is hung. Otherwise the wait continues.
func (l *leg) examineSilence() {
	defer panics.Contain(l.drop)
	current := l.waits.Load()
	if hasEnded := current%2 == 0; hasEnded {
		return
	}
	others := withFirst(l.server.ID, l.serversUp())[1:]
	greets := func(server uint16) bool { return l.probe(l.realClient, server).hasGreeted }
	hangs := len(others) > 0 && l.probe(l.realClient, l.server.ID).isSilent && slices.ContainsFunc(others, greets)
	switch {
	case l.waits.Load() != current:
	case hangs:
		l.warn("an FTP server hangs, and a session continues without it")
		l.giveUp()
	default:
		l.silence.Reset(l.service.LagLimit() / 2)
	}
}

// probe returns the result of a recent probe of a server, starting a new probe and waiting for it if necessary.
func (h *Handler) probe(realClient conn.RealClient, server uint16) *greetingProbe {
	h.probesMu.Lock()
	p := h.probes[server]
	if p != nil && time.Since(p.began) < h.service.LagLimit() {
		h.probesMu.Unlock()
		<-p.done
		return p
	}
	p = &greetingProbe{began: time.Now(), done: make(chan struct{})}
	h.probes[server] = p
	h.probesMu.Unlock()

	defer close(p.done)
	ctx, cancel := wait.WithRunningTimeout(context.Background(), h.service.LagLimit()/2)
	defer cancel()
	l := h.newLeg(ctx, realClient, server)
	greeting := l.connect()
	if greeting == gatewayFull { // another caller may find room
		h.probesMu.Lock()
		defer h.probesMu.Unlock()
		delete(h.probes, server)
		return p
	}
	p.hasGreeted = greeting != wire.Lost
	p.isSilent = !p.hasGreeted && l.control != nil && ctx.Err() != nil
	return p
}
