package ftpproxy

import (
	"cmp"
	"slices"
	"time"

	"sttcp/proxy/support/panics"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/ftpproxy/mirror"
	"sttcp/proxy/termination/ftpproxy/wire"
	"sttcp/proxy/types/conn"
)

// This file chooses the servers that execute a session's commands.

// serversUp returns the servers that may receive new commands.
func (h *Handler) serversUp() (ids []uint16) {
	servers, _ := h.service.Servers()
	for _, server := range servers {
		if h.service.StateOf(server.ID) == conn.ServerUp {
			ids = append(ids, server.ID)
		}
	}
	return ids
}

// withFirst returns a new list of servers that begins with first.
func withFirst(first uint16, all []uint16) []uint16 {
	others := slices.DeleteFunc(slices.Clone(all), func(id uint16) bool { return id == first })
	return slices.Insert(others, 0, first)
}

// usable returns the servers that may receive the next command, the preferred one first. If no server is up, the session stays
// with its primary, unless the primary is out of service.
func (s *session) usable() []uint16 {
	up := s.serversUp()
	if len(up) == 0 && s.service.StateOf(s.order[0]) != conn.ServerOut {
		return s.order[:1]
	}
	for _, preferred := range slices.Backward(s.order) {
		if slices.Contains(up, preferred) {
			up = withFirst(preferred, up)
		}
	}
	return up
}

// leaveUnusable closes the legs to servers that are drained or gone. Call it between two commands.
func (s *session) leaveUnusable() {
	usable := s.usable()
	for server, l := range s.legs {
		if !slices.Contains(usable, server) {
			l.drop()
			delete(s.legs, server)
		}
	}
	if len(usable) > 0 {
		s.promote(usable[0])
	}
}

// promote makes a server the session's primary.
func (s *session) promote(server uint16) {
	s.sessionStatus.primary.Store(uint32(server))
	prev := s.order[0]
	if server == prev {
		return
	}
	s.order = withFirst(server, s.order)
	if s.isLoggedIn {
		s.sessionStatus.failovers.Add(1)
		s.service.ReportFailover(termination.ServerName(s.service, prev), termination.ServerName(s.service, server))
	}
}

// legAt returns the session's leg at a server. A new leg is not connected yet.
func (s *session) legAt(server uint16) *leg {
	if l := s.legs[server]; l == nil || l.ctx.Err() != nil {
		s.legs[server] = s.newLeg(s.legsCtx, s.realClient, server)
		go s.legs[server].watch()
	}
	return s.legs[server]
}

// greet returns the greeting of the first server that sends one. With two legs, a full primary refuses the client, because the
// other servers need their capacity for the sessions that write.
func (s *session) greet() (greeting wire.Reply) {
	for _, server := range s.service.Choose(s.realClient) {
		s.order = append(s.order, server.ID)
	}
	for _, server := range s.order {
		greeting = s.legAt(server).connect()
		if greeting.IsPositive() || greeting.IsNegative() && s.isMirrored() {
			s.promote(server)
			break
		}
	}
	return greeting
}

// atPrimary calls ask with the primary's leg. If that server is lost, the next server becomes the primary and ask is called again.
func (s *session) atPrimary(ask func(*leg) wire.Reply) wire.Reply {
	if s.hasFailedToLogIn() && s.legs[s.order[0]] != nil { // a new leg would evade the server's limit on failed logins
		return ask(s.legs[s.order[0]])
	}
	for _, server := range s.usable() {
		wasOpen := s.legs[server].isOpen()
		reply := s.atServer(server, ask)
		if reply == wire.Lost && wasOpen && s.legs[server].wasClosedByServer() {
			reply = s.atServer(server, ask)
		}
		if reply != wire.Lost {
			return reply
		}
		s.closingReply = cmp.Or(s.legs[server].closingReply, s.closingReply)
		if s.legs[server].closingReply == gatewayFull {
			break // the server has not failed
		}
	}
	return wire.Lost
}

func (s *session) atServer(server uint16, ask func(*leg) wire.Reply) wire.Reply {
	l := s.legAt(server)
	if !l.catchUp(s.journal).IsPositive() {
		return wire.Lost
	}
	s.promote(server)
	return ask(l)
}

// callSequentially calls ask for each leg in turn. It abandons a leg that takes lagLimit longer than the legs before it, unless
// those are lost. The first leg has no limit, because the client would wait for a single server too.
func callSequentially(legs []*leg, lagLimit time.Duration, ask func(*leg) wire.Reply) (responses mirror.Responses) {
	began := time.Now()
	for _, l := range legs {
		inTime := func() bool { return true }
		if responses.Leading() != wire.Lost {
			inTime = wait.AfterRunning(time.Since(began)+lagLimit, l.giveUp)
		}
		responses = append(responses, mirror.Response{Server: l.server.ID, Reply: ask(l)})
		inTime()
	}
	return responses
}

// callConcurrently is like callSequentially, but calls ask for all legs at the same time.
func callConcurrently(legs []*leg, lagLimit time.Duration, ask func(*leg) wire.Reply) mirror.Responses {
	replies := map[*leg]chan wire.Reply{}
	for _, l := range legs {
		reply := make(chan wire.Reply, 1)
		replies[l] = reply
		go func() {
			defer panics.Contain(func() { reply <- wire.Lost })
			reply <- ask(l)
		}()
	}
	return callSequentially(legs, lagLimit, func(l *leg) wire.Reply { return <-replies[l] })
}

// broadcast sends a command to all legs before it waits for a reply, so that the servers work at the same time.
func broadcast(legs []*leg, lagLimit time.Duration, line string, receive func(*leg) wire.Reply) mirror.Responses {
	for _, l := range legs {
		l.send(line)
	}
	return callSequentially(legs, lagLimit, receive)
}
