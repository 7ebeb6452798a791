package controller

import (
	"log/slog"
	"time"

	"sttcp/configs"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
)

// primarySettles is the time for which changes of primaries are gathered for the log.
const primarySettles = time.Second

// primaryLog coalesces the log messages about changed primaries. Such changes come in bursts: a failed server affects each
// group that uses it, and a group's primary can flap while the checks of its services fail or recover one by one. The methods
// run in the loop.
type primaryLog struct {
	loop     *loop
	log      *slog.Logger
	groups   []*group // those with changes, in the order of their first
	unlogged map[*group][]servers.PrimaryChanged
}

// note has a change logged soon.
func (l *primaryLog) note(g *group, change servers.PrimaryChanged) {
	if len(l.groups) == 0 {
		l.unlogged = map[*group][]servers.PrimaryChanged{}
		time.AfterFunc(primarySettles, func() { l.loop.post(l.flush) })
	}
	if len(l.unlogged[g]) == 0 {
		l.groups = append(l.groups, g)
	}
	l.unlogged[g] = append(l.unlogged[g], change)
}

// flush logs one line for each pair of old and new primary, with all services that have made this change.
func (l *primaryLog) flush() {
	type way struct{ from, to string }
	services := map[way][]string{}
	counts := map[way]int{}
	for _, g := range l.groups {
		changes := l.unlogged[g]
		if names := usersOfPrimary(g.catalog); len(names) > 0 {
			w := way{g.catalog.ServerName(changes[0].From), g.catalog.ServerName(changes[len(changes)-1].To)}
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
