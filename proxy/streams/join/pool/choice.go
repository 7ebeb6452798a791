package pool

import (
	"container/list"
	"slices"
	"time"

	"sttcp/proxy/servers/balance"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/types/conn"
)

// This file chooses the server for one connection's new leg. Package join describes what the connection needs in a LegChange, and
// then uses the connection's ServerChoice in these steps:
//
//  1. Candidates lists the servers that the connection may try.
//  2. Choose picks one of them, without assigning the connection to it yet.
//  3. BeginLogin starts the join at that server. If the server has too many logins in progress, QueueAt makes the connection
//     wait, and the steps repeat when it is woken. Stay ends the search if an HTTP connection keeps its current server.
//
// A connection can wait in two queues: in a server's queue for its turn to log in, and in the MaxconnQueue while all its
// candidates are at their maxconn.

// LegChange describes how a connection's legs must change. The zero value means no change.
type LegChange struct {
	Servers  []*Server // candidates for the new leg
	IsWanted bool      // the connection needs a new leg, even if there is no candidate now
	Replaces bool      // the new leg replaces the connection's only leg
	Leaves   bool      // a live leg must be dropped first
	Leg      int       // index of the leg to drop

	// HTTP with one leg:
	Repeats    bool // the new server must retry the open requests
	Detaches   bool // the connection must give up its leg at the next boundary
	Rebalances bool // the next request must wait for the choice of a server, which may be the current server
}

// role returns whether the new leg is balanced as a primary or as a second leg.
func (c LegChange) role() balance.LegRole {
	if c.Replaces {
		return balance.Primary
	}
	return balance.Second
}

// ServerChoice tracks one connection's search for a server: which servers it may try, and which queues it is in.
type ServerChoice struct {
	Retry         Backoff
	MustRebalance bool // balance its next HTTP request again, for example because a server returned (H9)

	conn    *follow.Conn
	service *Service

	placeInQueue *list.Element // in waitedAt.queue, or nil
	waitedAt     *Server       // the server whose queue it was last in; cleared when a join begins

	placeInMaxconnQueue *list.Element // in MaxconnQueue.waiting, or nil
	queuedSince         time.Time
}

// NewServerChoice returns the ServerChoice of a new connection.
func NewServerChoice(c *follow.Conn, s *Service) *ServerChoice {
	return &ServerChoice{conn: c, service: s}
}

// BeginAnew forgets the connection's failed joins, so that it may try every server again at once. It also removes the connection
// from its server's login queue.
func (c *ServerChoice) BeginAnew() {
	c.Retry = Backoff{}
	c.LeaveQueue()
}

// Candidates returns the servers that could take a new leg: those that are up, have a weight, are not the connection's own server
// (conn.StreamState.IsOwnServer), and are not in its NoRetry list.
func (c *ServerChoice) Candidates(st *conn.StreamState) (all []*Server) {
	for _, s := range c.service.ServerStates {
		if c.isCandidate(s, st) {
			all = append(all, s)
		}
	}
	return all
}

func (c *ServerChoice) isCandidate(s *Server, st *conn.StreamState) bool {
	return c.MayUse(s) && !st.IsOwnServer(s.ID)
}

// MayUse reports whether a server accepts new legs and the connection may try it. The server may be nil.
func (c *ServerChoice) MayUse(s *Server) bool {
	if s == nil || !c.Retry.MayTry(s.ID) {
		return false
	}
	return c.service.StateOf(s.ID) == conn.ServerUp && s.Weight > 0
}

// HasSuitableCandidate reports whether one of the candidates is known to support the TCP options that the connection uses.
func (c *ServerChoice) HasSuitableCandidate(st *conn.StreamState) bool {
	for i, s := range c.service.ServerStates {
		if c.isCandidate(s, st) && c.service.States[i].TCPOptions.Covers(st.Uses) {
			return true
		}
	}
	return false
}

// IsRefusedEverywhere reports whether failed joins have left the connection no server to try.
func (c *ServerChoice) IsRefusedEverywhere(n LegChange) bool {
	return len(n.Servers) == 0 && len(c.Retry.NoRetry) > 0
}

// RecordDrain marks a connection for rebalancing if its server is drained and there is another candidate. The connection then
// tries that candidate at its next request, even if the candidate is not known to have the right TCP options. If the attempt
// fails, the connection keeps its leg.
func (c *ServerChoice) RecordDrain(st *conn.StreamState) {
	if c.service.StateOf(st.PrimaryLeg().Server) == conn.ServerDrained && len(c.Candidates(st)) > 0 {
		c.MustRebalance = true
	}
}

// Choose returns the server for a join, or nil if the eligible servers are at their maxconn. n.Servers must not be empty.
//
// It considers only the servers that share the load with the best-ranked server, so a reserve server is not used merely because
// the regular servers are full. Among these, it prefers a server without recently failed joins, then the server in whose queue
// the connection has waited, and then follows the balancing method. The connections in a server's queue count as its load.
func (c *ServerChoice) Choose(now time.Time, st *conn.StreamState, n LegChange) *Server {
	s := c.service
	if hasNoChoice := s.Config.Stateful || st.HasLegAt(n.Servers[0].ID); hasNoChoice {
		return n.Servers[0]
	}
	var candidates []balance.Candidate
	for _, each := range n.Servers {
		legs := c.service.plane.Legs(each.ID) + each.queue.Len()
		if st.HasLegAt(each.ID) {
			legs = max(legs-1, 0)
		}
		candidates = append(candidates, balance.Candidate{Server: each.Server, Index: s.Find(each.ID), State: conn.ServerUp, Legs: legs})
	}
	primary := st.PrimaryLeg().Server
	if n.role() == balance.Primary {
		primary = c.service.plane.Active(s.ID)
	}
	request := balance.Request{
		Method: s.Config.BalanceInForce(), AllBackups: s.Config.AllBackups,
		Client: st.Client.Addr(), Role: n.role(), Primary: s.Find(primary),
	}
	ranked := balance.Rank(request, candidates, &s.roundRobin)

	var equals []*Server
	for _, each := range ranked {
		if !each.IsFull() && request.IsSameTier(ranked[0], each) {
			equals = append(equals, s.ServerStates[each.Index])
		}
	}
	if len(equals) == 0 {
		return nil
	}
	equals = prefer(equals, func(each *Server) bool { return !each.hasFailedLately(now) })
	return prefer(equals, func(each *Server) bool { return each == c.waitedAt })[0]
}

// prefer returns the servers that meet a condition, or all if none does. It overwrites its argument.
func prefer(all []*Server, condition func(*Server) bool) []*Server {
	if !slices.ContainsFunc(all, condition) {
		return all
	}
	return slices.DeleteFunc(all, func(s *Server) bool { return !condition(s) })
}

// advanceRoundRobin advances the round-robin schedule when a connection is assigned to a server. A connection that waited in
// this server's queue has already been counted.
func (c *ServerChoice) advanceRoundRobin(n LegChange, at *Server) {
	if s := c.service; at != c.waitedAt && at.Weight > 0 {
		s.roundRobin.Advance(n.role(), balance.Candidate{Server: at.Server, Index: s.Find(at.ID)})
	}
}

// Stay ends a rebalancing after which the connection keeps its server. own is that server if Choose picked it again, which uses
// up its turn in the round robin. own is nil if the connection stays only because all servers are full.
func (c *ServerChoice) Stay(n LegChange, own *Server) {
	c.MustRebalance = false
	if own != nil {
		c.advanceRoundRobin(n, own)
	}
}

// QueueAt makes the connection wait until the chosen server has room for another login. Server.Admit wakes it.
func (c *ServerChoice) QueueAt(n LegChange, at *Server) {
	c.advanceRoundRobin(n, at)
	c.waitedAt = at
	c.placeInQueue = at.queue.PushBack(c)
}

// LeaveQueue removes the connection from its server's login queue, if it is queued.
func (c *ServerChoice) LeaveQueue() {
	if c.IsQueued() {
		c.waitedAt.queue.Remove(c.placeInQueue)
		c.placeInQueue = nil
	}
}

// IsQueued reports whether the connection is waiting for its turn to log in.
func (c *ServerChoice) IsQueued() bool { return c.placeInQueue != nil }

// BeginLogin records that a join begins at the chosen server. Server.RecordLogin or Server.CancelLogin must follow.
func (c *ServerChoice) BeginLogin(n LegChange, at *Server) {
	c.advanceRoundRobin(n, at)
	c.waitedAt = nil
	at.logins++
}
