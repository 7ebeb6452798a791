package join

import (
	"maps"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join/pool"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// roster has the followed connections of one service, and passes the changes of the service's state on to them.
type roster struct {
	service   *pool.Service
	conns     map[*tracked]struct{}
	isStandby [configs.MaxShards]bool // by the number of the shard
	counters  Counters
	parsing   parsing
	isDecided bool // follow has set the first real state
}

func newRoster(described *catalog.Service, plane Plane) *roster {
	r := &roster{service: pool.New(described, plane), conns: map[*tracked]struct{}{}}
	r.counters.Failed = map[Reason]uint64{}
	r.counters.Saved = map[uint16]uint64{}
	r.counters.Standings = map[Standing]int{}
	if described.Config.Session.Framing == configs.FramingHTTP {
		r.counters.Responses = make([]session.ResponseCounts, len(described.Servers))
	}
	return r
}

// markAllDue schedules advance for each connection.
func (r *roster) markAllDue() {
	for c := range r.conns {
		c.conn.MarkDue()
	}
}

// hasNews reports whether two states of a service differ in anything that the joiner reads.
func hasNews(was, now *state.Service) bool {
	hasSameUse := func(a, b state.Server) bool {
		return a.Use == b.Use && a.IsDown == b.IsDown && a.IsUnreachable == b.IsUnreachable && a.TCPOptions == b.TCPOptions
	}
	hasSameServers := slices.EqualFunc(was.States, now.States, hasSameUse) && maps.Equal(was.FormerUses, now.FormerUses)
	hasMoved := was.Service != now.Service // a host name has another address
	hasSameRules := was.IsFrozen == now.IsFrozen && was.Task == now.Task
	return hasMoved || !hasSameRules || !hasSameServers
}

// follow replaces the service's state.
func (r *roster) follow(now *state.Service) {
	was := r.service.Service
	r.service.Service = now
	for i, each := range r.service.Members {
		if each.ID == now.Servers[i].ID {
			r.followServer(each, was.States[i].Use, now.States[i].Use)
		} else {
			r.service.MoveServer(i)
		}
	}
	if r.isDecided && hasReturn(was, now) {
		r.rebalance()
	}
	r.isDecided = true
	if now.Task.Joins() && !was.Task.Joins() {
		r.beginAnew()
	}
}

// followServer handles a change of a server's state. A server that comes up may be tried again at once.
func (r *roster) followServer(of *pool.Server, was, now conn.ServerState) {
	if was == now || was.IsFailing() && now.IsFailing() {
		return
	}
	r.setGone(of, now.IsFailing())
	if now == conn.ServerUp {
		of.EndPause()
		for c := range r.conns {
			c.choice.Retry.Allow(of.ID)
		}
	}
}

// setGone records whether a server's program seems to have exited. If the exit is new, it notes that in each connection's
// outlived list, and returns true.
func (r *roster) setGone(of *pool.Server, isGone bool) (isNews bool) {
	isNews = isGone && !of.IsGone
	of.IsGone = isGone
	if !isNews {
		return false
	}
	for c := range r.conns {
		if mirror := c.mirror(); mirror != nil {
			mirror.noteExit(of.ID)
		}
	}
	return true
}

// hasReturn reports whether any server has come into service between two states.
func hasReturn(was, now *state.Service) bool {
	for i := range now.States {
		if now.States[i].IsServing() && !was.States[i].IsServing() {
			return true
		}
	}
	return false
}

// rebalance makes each HTTP connection choose its server anew for its next request (H9).
func (r *roster) rebalance() {
	r.service.ResetSchedule()
	for c := range r.conns {
		c.choice.MustRebalance = true
	}
}

// beginAnew resets all backoffs, queues and NoRetry lists of the service, so that an operator's command tries every join
// again.
func (r *roster) beginAnew() {
	r.service.BeginAnew()
	for c := range r.conns {
		c.choice.BeginAnew()
		c.failure = ""
	}
}
