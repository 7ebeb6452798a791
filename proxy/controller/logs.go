package controller

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"sttcp/configs"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
)

// stateLog logs state changes of a group's servers. The methods run in the loop.
type stateLog struct {
	log      *slog.Logger
	services catalog.Group
	logged   map[serverIndex]servers.State // the last state in the log
}

// serverIndex names a server of a service within a group.
type serverIndex struct{ service, server int }

// record logs the state of a server, unless the log already has that state.
func (l *stateLog) record(s *catalog.Service, server int, to servers.State, reason string) {
	from := cmp.Or(l.logged[serverIndex{s.Index, server}], servers.Up)
	if from == to {
		return
	}
	l.logged[serverIndex{s.Index, server}] = to
	level := slog.LevelWarn
	if to == servers.Up {
		level = slog.LevelInfo
	}
	l.log.Log(context.Background(), level, status.LogServerState,
		"service", s.Name, "server", s.Servers[server].Name, "from", from, "to", to, "reason", reason)
}

// logAll logs the state changes that result from replacing the state machine.
func (l *stateLog) logAll(machine *servers.Group) {
	for _, s := range l.services {
		for server := range s.Servers {
			now := machine.Status(s.Index, server)
			l.record(s, server, now.State, now.Reason)
		}
	}
}

// inherit notes which servers were already down for the daemon that left the data plane running.
func (l *stateLog) inherit(machine *servers.Group) {
	for _, s := range l.services {
		for i, server := range s.Servers {
			if server.Novelty == catalog.Kept && machine.Status(s.Index, i).State == servers.Down {
				l.logged[serverIndex{s.Index, i}] = servers.Down
			}
		}
	}
}

// primaryLogDelay is how long changes of primary are batched before they are logged.
const primaryLogDelay = time.Second

// primaryLog coalesces the log messages about changed primaries. Such changes come in bursts: a failed server affects each
// group that uses it, and a group's primary can flap while the checks of its services fail or recover one by one. The methods
// run in the loop.
type primaryLog struct {
	loop     *loop
	log      *slog.Logger
	groups   []catalog.Group                               // the groups with changes, in the order of their first change
	unlogged map[*catalog.Service][]servers.PrimaryChanged // by the group's first service
}

// record queues a change for logging.
func (l *primaryLog) record(g catalog.Group, change servers.PrimaryChanged) {
	if len(l.groups) == 0 {
		l.unlogged = map[*catalog.Service][]servers.PrimaryChanged{}
		time.AfterFunc(primaryLogDelay, func() { l.loop.post(l.flush) })
	}
	if len(l.unlogged[g[0]]) == 0 {
		l.groups = append(l.groups, g)
	}
	l.unlogged[g[0]] = append(l.unlogged[g[0]], change)
}

// flush logs one line for each pair of old and new primary, with all services that made this change.
func (l *primaryLog) flush() {
	type way struct{ from, to string }
	services := map[way][]string{}
	counts := map[way]int{}
	for _, g := range l.groups {
		changes := l.unlogged[g[0]]
		if names := usersOfPrimary(g); len(names) > 0 {
			w := way{g.ServerName(changes[0].From), g.ServerName(changes[len(changes)-1].To)}
			services[w] = append(services[w], names...)
			counts[w] += len(changes)
		}
	}
	l.groups = nil
	for w, names := range services {
		l.log.Warn("primary changed", "services", names, "from", w.from, "to", w.to, "changes", counts[w])
	}
}

// usersOfPrimary returns the names of the services that use their group's primary. In the others, each connection has its own.
func usersOfPrimary(group catalog.Group) (names []string) {
	for _, s := range group {
		if len(s.Servers) <= 2 && (s.Config.Stateful || s.Config.Balance == configs.BalanceUnwritten) {
			names = append(names, s.Name)
		}
	}
	return names
}
