package node

import (
	"context"
	"slices"
	"time"

	"sttcp/cmd/sttcp/internal/doctor"
	"sttcp/proxy/wait"
)

// inspectEvery is the interval at which the node looks for problems with the host's settings and its firewall.
const inspectEvery = 30 * time.Second

// watchProblems logs each problem of the host when it appears, until the node stops.
func (g *gateway) watchProblems() {
	g.logProblems(doctor.ProblemsAtStart(g.resolved.Load()), nil)
	known := g.inspect(nil)
	g.runUntilStop("stop inspecting the host", func(ctx context.Context) {
		for wait.Sleep(ctx, inspectEvery) {
			known = g.inspect(known)
		}
	})
}

// inspect returns the problems of the host, and logs those that are not known.
func (g *gateway) inspect(known []string) []string {
	found := doctor.FirewallProblems(g.resolved.Load())
	g.firewallProblems.Store(&found)
	all := g.problems()
	g.logProblems(all, known)
	return all
}

func (g *gateway) logProblems(problems, known []string) {
	for _, p := range problems {
		if !slices.Contains(known, p) {
			g.log.Warn("a setting of this host keeps the gateway from working", "problem", p)
		}
	}
}

// problems returns the present problems with the host's settings, and those that inspect has found in its firewall.
func (g *gateway) problems() []string {
	all := doctor.Problems(g.resolved.Load())
	if found := g.firewallProblems.Load(); found != nil {
		all = append(all, *found...)
	}
	return all
}
