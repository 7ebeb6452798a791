package host

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"sttcp/cmd/sttcp/internal/doctor"
	"sttcp/configs"
	"sttcp/proxy/support/wait"
)

// inspectEvery is the interval at which the node looks for problems with the host's settings and its firewall.
const inspectEvery = 30 * time.Second

// Inspector finds the settings of the host that keep the gateway from working.
type Inspector struct {
	resolved         func() *configs.Config
	log              *slog.Logger
	firewallProblems atomic.Pointer[[]string] // from the last inspection
}

// NewInspector returns an Inspector. resolved returns the configuration with the current addresses of its host names.
func NewInspector(resolved func() *configs.Config, log *slog.Logger) *Inspector {
	return &Inspector{resolved: resolved, log: log}
}

// Start logs each problem of the host when it appears, until stop is called.
func (i *Inspector) Start() (stop func()) {
	i.logProblems(doctor.ProblemsAtStart(i.resolved()), nil)
	for _, shared := range doctor.SharedPorts(i.resolved()) {
		i.log.Warn("a service uses the same port as another program", "problem", shared)
	}
	known := i.inspect(nil)
	return wait.Go(func(ctx context.Context) {
		for wait.Sleep(ctx, inspectEvery) {
			known = i.inspect(known)
		}
	})
}

// inspect returns the host's current problems and logs the problems that are not in known.
func (i *Inspector) inspect(known []string) []string {
	found := doctor.FirewallProblems(i.resolved())
	i.firewallProblems.Store(&found)
	all := i.Problems()
	i.logProblems(all, known)
	return all
}

func (i *Inspector) logProblems(problems, known []string) {
	for _, p := range problems {
		if !slices.Contains(known, p) {
			i.log.Warn("a setting of this host keeps the gateway from working", "problem", p)
		}
	}
}

// Problems returns the current problems with the host's settings, and those that inspect found in its firewall.
func (i *Inspector) Problems() []string {
	all := doctor.Problems(i.resolved())
	if found := i.firewallProblems.Load(); found != nil {
		all = append(all, *found...)
	}
	return all
}
