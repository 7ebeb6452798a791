package proxy

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"sttcp/configs"
	"sttcp/proxy/datapath"
)

// linesPerSecond is the maximum number of closed connections that are logged in one second.
const linesPerSecond = 1000

// endNames contains the names, in log and metrics, of the reasons why a connection has ended.
// docs/OPERATIONS.md explains them.
var endNames = map[datapath.End]string{
	datapath.EndClientClosed: "client_closed", datapath.EndServerClosed: "server_closed", datapath.EndClientReset: "client_reset",
	datapath.EndServerReset: "server_reset", datapath.EndRefused: "refused", datapath.EndServersOut: "servers_out",
	datapath.EndDiffers: "answers_differ", datapath.EndUnproven: "unproven", datapath.EndKilled: "killed",
	datapath.EndClientVanished: "client_vanished", datapath.EndIdleTimeout: "idle_timeout",
}

// lostNames contains the names, in the log, of the reasons why a connection has lost a leg.
var lostNames = map[datapath.Why]string{
	datapath.LostSilent: "silent", datapath.LostLags: "lags", datapath.LostRefused: "refused", datapath.LostEnded: "ended",
	datapath.LostReset: "reset", datapath.LostMissed: "missed", datapath.LostDiffers: "differs",
}

// endLog counts and logs closed connections.
type endLog struct {
	log  *slog.Logger
	mode configs.LogConnections

	mu     sync.Mutex // guards the fields below
	counts map[uint16]map[string]uint64
	lines  int // number of log lines in the current second
	left   int // number of closed connections that were not logged in the current second
}

func newEnds(mode configs.LogConnections, log *slog.Logger) *endLog {
	return &endLog{log: log, mode: mode, counts: map[uint16]map[string]uint64{}}
}

func (x *endLog) add(s *service, e datapath.Ended) {
	ctx, h := context.Background(), x.log.Handler()
	if !x.count(e) || !h.Enabled(ctx, slog.LevelInfo) {
		return
	}
	line := slog.NewRecord(e.At, slog.LevelInfo, "connection ended", 0)
	line.Add(endAttrs(s, e)...)
	_ = h.Handle(ctx, line)
}

// count counts a closed connection, and reports whether the configuration and the limit permit to log it.
func (x *endLog) count(e datapath.Ended) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.counts[e.Service] == nil {
		x.counts[e.Service] = map[string]uint64{}
	}
	x.counts[e.Service][endNames[e.End]]++
	if x.mode == configs.LogConnectionsOff || (x.mode == configs.LogConnectionsAbnormal && isNormal(e)) {
		return false
	}
	if x.lines >= linesPerSecond {
		x.left++
		return false
	}
	x.lines++
	return true
}

// isNormal reports whether a connection was closed by a FIN, and had all its legs and the same primary until then.
func isNormal(e datapath.Ended) bool {
	return e.End <= datapath.EndServerClosed && e.Changes == 0 && !slices.ContainsFunc(e.Legs, func(l datapath.Leg) bool { return l.Lost != 0 })
}

// startSecond begins a new second for the limit of log lines. It logs how many connections the last second has left out.
func (x *endLog) startSecond() error {
	x.mu.Lock()
	left := x.left
	x.lines, x.left = 0, 0
	x.mu.Unlock()
	if left > 0 {
		x.log.Warn("some closed connections were not logged: too many per second", "connections", left, "limit", linesPerSecond)
	}
	return nil
}

// countsOf returns the number of closed connections of a service by reason.
func (x *endLog) countsOf(s *service) map[string]uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	out := maps.Clone(x.counts[s.id])
	if out == nil {
		out = map[string]uint64{}
	}
	return out
}

// endAttrs returns the attributes of the log line for a closed connection.
func endAttrs(s *service, e datapath.Ended) []any {
	server, backup := "-", "-"
	for i, l := range e.Legs {
		switch {
		case i == e.Primary:
			server = s.serverName(l)
		case l.Lost == 0:
			backup = s.serverName(l)
		}
	}
	out := []any{
		"service", s.cfg.Name, "client", e.Client, "address", e.Destination, "server", server, "backup", backup, "end", endNames[e.End],
		"duration", e.Age, "bytes_in", e.FromClient, "bytes_out", e.ToClient, "changes", e.Changes, "stall", e.Stall.Round(time.Millisecond),
	}
	if e.Restarted {
		out = append(out, "digests", "restarted")
	}
	if lost := lostServers(s, e); lost != "" {
		out = append(out, "lost", lost)
	}
	return out
}

// lostServers returns the servers that a connection has lost, with the reasons, as text for the log.
func lostServers(s *service, e datapath.Ended) string {
	var out []string
	for _, l := range e.Legs {
		if l.Lost != 0 {
			out = append(out, s.serverName(l)+":"+lostNames[l.Lost])
		}
	}
	return strings.Join(out, ",")
}
