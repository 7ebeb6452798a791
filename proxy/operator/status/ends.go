package status

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"sttcp/configs"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// linesPerSecond is the maximum number of closed connections of one client network that are logged in one second. All
// client networks together get twice as many.
const linesPerSecond = 1000

// failedEnds lists the end reasons for which a server is at fault.
var failedEnds = []conn.EndReason{
	conn.EndRequestLost, conn.EndServerReset, conn.EndServersOut, conn.EndDiffers, conn.EndUnproven, conn.EndServerLost,
	conn.EndGateTimeout, conn.EndRecoveryTimeout,
}

// ConnectionLog counts and logs closed connections. Its methods may be called concurrently.
type ConnectionLog struct {
	Shortages *clientnet.Shortages // may be nil; set it before the first call

	log  *slog.Logger
	mode configs.LogConnections

	mu     sync.Mutex // guards the fields below
	counts map[uint16]map[string]uint64
	failed map[uint16]uint64 // failed connections, by the ID of the server at fault
	lines  clientnet.Quota   // the log lines of the current second
	left   int               // number of closed connections that were not logged in the current second
}

// NewConnectionLog returns a ConnectionLog that writes to log. mode selects which connections are logged.
func NewConnectionLog(mode configs.LogConnections, log *slog.Logger) *ConnectionLog {
	return &ConnectionLog{
		log: log, lines: clientnet.Quota{Size: 2 * linesPerSecond},
		mode: mode, counts: map[uint16]map[string]uint64{}, failed: map[uint16]uint64{},
	}
}

// Add counts a closed connection of a service and logs it unless linesPerSecond is reached.
func (ends *ConnectionLog) Add(s *catalog.Service, e conn.FinalState) {
	if slices.Contains(failedEnds, e.End) {
		ends.countFailure(e)
	}
	ctx, handler := context.Background(), ends.log.Handler()
	if !ends.count(e) || !handler.Enabled(ctx, slog.LevelInfo) || !ends.takeLine(e.Client) {
		return
	}
	line := slog.NewRecord(e.At, slog.LevelInfo, "connection ended", 0)
	line.Add(endAttrs(s, e)...)
	if e.Detail != "" {
		line.Add("detail", e.Detail)
	}
	_ = handler.Handle(ctx, line)
}

// AddDirect logs the end of a connection that the worker opened to a server for a client, if all connections are logged.
func (ends *ConnectionLog) AddDirect(s *catalog.Service, c conn.Conn, leg conn.Leg) {
	if ends.mode != configs.LogConnectionsAll || c.IsCheck {
		return
	}
	if ends.takeLine(c.Client) {
		ends.log.Info("leg ended", "service", s.Name, "client", c.Client, "duration", c.Age, "sources", sources(s, []conn.Leg{leg}))
	}
}

// AddLost logs the clients whose connections died with the previous gateway's worker. Only their addresses are known here.
func (ends *ConnectionLog) AddLost(s *catalog.Service, realClients []conn.RawTuple) {
	if ends.mode == configs.LogConnectionsOff {
		return
	}
	for _, realClient := range realClients {
		client, address := realClient.AddrPorts()
		isTransfer := s.Config.IsFTP() && !s.Config.HasPort(address.Port()) // the transfer may have completed long ago
		if !isTransfer && ends.takeLine(client) {
			ends.log.Info("connection lost in a takeover", "service", s.Name, "client", client, "address", address)
		}
	}
}

// AddFailedUpload logs a failed FTP upload. The session's own log line would not show it, because the session continues.
func (ends *ConnectionLog) AddFailedUpload(service string, client netip.AddrPort, file, reply string) {
	if ends.mode != configs.LogConnectionsOff && ends.takeLine(client) {
		ends.log.Info("upload failed", "service", service, "client", client, "file", file, "reply", fmt.Sprintf("%.200s", reply))
	}
}

// count counts a closed connection and reports whether the configuration asks to log it.
func (ends *ConnectionLog) count(e conn.FinalState) bool {
	ends.mu.Lock()
	defer ends.mu.Unlock()
	if ends.counts[e.Service] == nil {
		ends.counts[e.Service] = map[string]uint64{}
	}
	ends.counts[e.Service][e.End.String()]++
	isLeftOut := ends.mode == configs.LogConnectionsOff || (ends.mode == configs.LogConnectionsAbnormal && isNormal(e))
	return !isLeftOut && !isUsualCheck(e)
}

// takeLine reports whether linesPerSecond permits another line about a client, and counts that line.
func (ends *ConnectionLog) takeLine(client netip.AddrPort) bool {
	ends.mu.Lock()
	defer ends.mu.Unlock()
	if ends.lines.IsUnused() {
		time.AfterFunc(time.Second, ends.endSecond)
	}
	if ends.lines.Take(clientnet.Of(client.Addr())) {
		return true
	}
	if ends.left == 0 {
		ends.Shortages.Record(clientnet.ConnectionLog, ends.lines.Heaviest())
	}
	ends.left++
	return false
}

// countFailure counts a failed connection for the server that its client lost.
func (ends *ConnectionLog) countFailure(e conn.FinalState) {
	if !e.HasPrimary() || e.End == conn.EndGateTimeout { // no server is known to be the cause
		return
	}
	lost := e.Primary
	isFailedFailover := e.End == conn.EndDiffers || e.End == conn.EndUnproven
	if isFailedFailover && e.Changes > 0 && len(e.Legs) == 2 {
		lost = 1 - e.Primary // the backup became the primary but could not continue
	}
	ends.mu.Lock()
	defer ends.mu.Unlock()
	ends.failed[e.Legs[lost].Server]++
}

// failedAt returns the number of connections that have failed because of a server.
func (ends *ConnectionLog) failedAt(server uint16) uint64 {
	ends.mu.Lock()
	defer ends.mu.Unlock()
	return ends.failed[server]
}

// isNormal reports whether a connection was closed by a FIN, and had all its legs, the same primary and the same gateway
// until then.
func isNormal(e conn.FinalState) bool {
	isLost := func(l conn.Leg) bool { return l.Lost != 0 }
	hasLostLeg := slices.ContainsFunc(e.Legs, isLost) || slices.ContainsFunc(e.PrevLegs, isLost)
	isClosed := e.End == conn.EndClosed || e.End == conn.EndClientClosed || e.End == conn.EndServerClosed
	return isClosed && e.Changes == 0 && !hasLostLeg && !e.IsTakenOver
}

// isUsualCheck reports whether a connection was the health check of an upstream load balancer, and no server caused it to fail. HAProxy
// ends its checks with a RST.
func isUsualCheck(e conn.FinalState) bool {
	return e.IsCheck && (isNormal(e) || e.End == conn.EndClientReset)
}

// endSecond ends the one-second rate-limit window that began with a log line. It logs how many connections were left out during that
// window.
func (ends *ConnectionLog) endSecond() {
	ends.mu.Lock()
	left := ends.left
	ends.lines.Reset()
	ends.left = 0
	ends.mu.Unlock()
	if left > 0 {
		ends.log.Warn("some closed connections were not logged: too many per second", "connections", left, "limit", linesPerSecond)
	}
}

// countsOf returns the number of closed connections of a service by reason.
func (ends *ConnectionLog) countsOf(service uint16) map[string]uint64 {
	ends.mu.Lock()
	defer ends.mu.Unlock()
	out := maps.Clone(ends.counts[service])
	if out == nil {
		out = map[string]uint64{}
	}
	return out
}

// endAttrs returns the attributes of the log line for a closed connection.
func endAttrs(s *catalog.Service, e conn.FinalState) []any {
	server, backup := "-", "-"
	for i, l := range e.Legs {
		switch {
		case i == e.Primary:
			server = s.ServerOf(l)
		case wasBackup(s, e, l):
			backup = s.ServerOf(l)
		}
	}
	out := []any{
		"service", s.Name, "client", e.Client, "address", e.Destination, "server", server, "backup", backup, "end", e.End.String(),
		"duration", e.Age, "bytes_in", e.FromClient, "bytes_out", e.ToClient, "changes", e.Changes,
	}
	if !s.Config.HasOwnLegs() { // the worker does not measure pauses
		out = append(out, "stall", e.Stall.Round(time.Millisecond))
	}
	if id, exists := e.StallServer.ID(); exists {
		out = append(out, "waited_for", cmp.Or(s.NameOf(id), "-"))
	}
	legs := slices.Concat(e.PrevLegs, e.Legs)
	if lost := lostServers(s, legs); lost != "" {
		out = append(out, "lost", lost)
	}
	if e.IsTakenOver {
		out = append(out, "takeover", true)
	}
	// With re-encryptors, the legs end on this host. AddDirect logs what the servers saw.
	if seen := sources(s, legs); seen != "" && !s.Config.HasReencryptors() {
		out = append(out, "sources", seen)
	}
	return out
}

// wasBackup reports whether a leg other than the primary took part until the connection's end. A reset drops all legs at once.
func wasBackup(s *catalog.Service, e conn.FinalState, l conn.Leg) bool {
	wasReset := !e.HasPrimary() || !e.Legs[e.Primary].Up && !e.IsDetached
	mayHaveStayed := wasReset && l.Lost == 0 && s.Config.Legs > 1
	return l.Up || mayHaveStayed
}

// sources returns each leg's server with the source address and port that this server saw, as text for the log.
func sources(s *catalog.Service, legs []conn.Leg) string {
	var out []string
	for _, l := range legs {
		text := s.ServerOf(l) + "/" + l.Source.String()
		if l.Source.IsValid() && !slices.Contains(out, text) {
			out = append(out, text)
		}
	}
	return strings.Join(out, ",")
}

// lostServers returns the servers that a connection has lost, with the reasons, as text for the log.
func lostServers(s *catalog.Service, legs []conn.Leg) string {
	var out []string
	for _, l := range legs {
		if l.Lost != 0 {
			out = append(out, s.ServerOf(l)+":"+l.Lost.String())
		}
	}
	return strings.Join(out, ",")
}
