package status

import (
	"bytes"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/configs"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// logEnds passes closed connections to a ConnectionLog, and returns the lines that it logs about them.
func logEnds(t *testing.T, mode configs.LogConnections, ends ...conn.FinalState) string {
	t.Helper()
	var log bytes.Buffer
	web := &catalog.Service{Name: "web", Servers: []catalog.Server{{Name: "s1"}, {Name: "s2", ID: 1}}}
	web.Config = &configs.Service{Legs: 2}
	connectionLog := NewConnectionLog(mode, slog.New(slog.NewTextHandler(&log, nil)))
	synctest.Test(t, func(*testing.T) {
		for _, e := range ends {
			for i := range e.Legs {
				e.Legs[i].Server = web.Servers[i].ID
			}
			connectionLog.Add(web, e)
		}
		time.Sleep(2 * time.Second)
	})
	total := uint64(0)
	for _, n := range connectionLog.countsOf(web.ID) {
		total += n
	}
	if total != uint64(len(ends)) {
		t.Errorf("the status counts %d ends, want %d", total, len(ends))
	}
	return log.String()
}

func ended(end conn.EndReason, legs ...conn.Leg) conn.FinalState {
	return conn.FinalState{
		End: end, Client: netip.MustParseAddrPort("10.9.0.10:4000"), Destination: netip.MustParseAddrPort("10.9.0.100:80"), Legs: legs,
		FromClient: 10, ToClient: 2000, Age: 1500 * time.Millisecond,
	}
}

func TestEndsAreLogged(t *testing.T) {
	normal := ended(conn.EndClientClosed, conn.Leg{}, conn.Leg{})
	changed := ended(conn.EndServerClosed, conn.Leg{Lost: conn.LostSilent}, conn.Leg{})
	changed.Primary, changed.Changes, changed.Stall = 1, 1, 900*time.Millisecond
	refused := ended(conn.EndRefused)
	lines := []string{
		`service=web client=10.9.0.10:4000 address=10.9.0.100:80 server=s1 backup=s2 end=client_closed duration=1.5s bytes_in=10 bytes_out=2000 changes=0 stall=0s`,
		`service=web client=10.9.0.10:4000 address=10.9.0.100:80 server=s2 backup=- end=server_closed duration=1.5s bytes_in=10 bytes_out=2000 changes=1 stall=900ms lost=s1:silent`,
		`server=- backup=- end=refused`,
	}
	for mode, want := range map[configs.LogConnections][]string{
		configs.LogConnectionsAll: lines, configs.LogConnectionsAbnormal: lines[1:], configs.LogConnectionsOff: nil,
	} {
		out := logEnds(t, mode, normal, changed, refused)
		if strings.Count(out, "\n") != len(want) {
			t.Errorf("%s: %d lines, want %d:\n%s", mode, strings.Count(out, "\n"), len(want), out)
		}
		for _, line := range want {
			if !strings.Contains(out, line) {
				t.Errorf("%s: want %q in\n%s", mode, line, out)
			}
		}
	}
}

// TestEndsAreLimited checks the limit of log lines in a second, and the line that says how many connections it
// has left out.
func TestEndsAreLimited(t *testing.T) {
	many := make([]conn.FinalState, linesPerSecond+5)
	for i := range many {
		many[i] = ended(conn.EndClientClosed)
	}
	out := logEnds(t, configs.LogConnectionsAll, many...)
	if n := strings.Count(out, "\n"); n != linesPerSecond+1 || !strings.Contains(out, "connections=5") {
		t.Errorf("%d lines, want %d and one that 5 are missing", n, linesPerSecond)
	}
}

func TestFloodOfEndsLeavesLinesForOthers(t *testing.T) {
	flood := slices.Repeat([]conn.FinalState{ended(conn.EndClientClosed)}, 3*linesPerSecond)
	other := ended(conn.EndClientClosed)
	other.Client = netip.MustParseAddrPort("192.0.2.99:1000")
	if out := logEnds(t, configs.LogConnectionsAll, append(flood, other)...); !strings.Contains(out, other.Client.String()) {
		t.Error("the other client's connection is not logged")
	}
}

// TestFailedConnections checks which ends count as failures, and for which server.
func TestFailedConnections(t *testing.T) {
	const nobody = 0
	for _, tc := range []struct {
		end     conn.EndReason
		changes int
		blamed  uint16
	}{
		{conn.EndServerClosed, 0, nobody},
		{conn.EndRequestLost, 0, 1},
		{conn.EndClientClosed, 0, nobody},
		{conn.EndClientReset, 0, nobody},
		{conn.EndKilled, 0, nobody},
		{conn.EndServerReset, 1, 1},
		{conn.EndServersOut, 0, 1},
		{conn.EndDiffers, 1, 2},
		{conn.EndUnproven, 1, 2},
	} {
		e := ended(tc.end, conn.Leg{Server: 1}, conn.Leg{Server: 2})
		e.Changes = tc.changes
		ends := NewConnectionLog(configs.LogConnectionsOff, slog.New(slog.DiscardHandler))
		ends.Add(&catalog.Service{}, e)
		if total := ends.failedAt(1) + ends.failedAt(2); total != ends.failedAt(tc.blamed) || total != uint64(min(1, tc.blamed)) {
			t.Errorf("%+v: the failures are %v", tc, ends.failed)
		}
	}
}

// A connection is abnormal even if it has ended with all its legs, and its line still has a server that it lost long before.
func TestEarlierFaultsAreLogged(t *testing.T) {
	source := netip.MustParseAddrPort("10.9.0.100:2000")
	healed := ended(conn.EndClientClosed, conn.Leg{Up: true, Source: source})
	healed.PrevLegs = []conn.Leg{{Server: 1, Source: source, Lost: conn.LostLags}}
	moved := ended(conn.EndClientClosed)
	moved.IsTakenOver = true
	out := logEnds(t, configs.LogConnectionsAbnormal, healed, moved, ended(conn.EndRequestLost))
	for _, want := range []string{"lost=s2:lags sources=s2/10.9.0.100:2000,s1/10.9.0.100:2000", "takeover=true", "end=request_lost"} {
		if !strings.Contains(out, want) {
			t.Errorf("want %q in\n%s", want, out)
		}
	}
}

// The log must not claim a pause that nobody has measured, or the loss of a transfer that may have been complete.
func TestLinesOfFTP(t *testing.T) {
	files := &catalog.Service{Config: &configs.Service{Protocol: configs.ProtocolFTP, Ports: []configs.PortRange{{First: 21, Last: 21}}}}
	realClientTo := func(address string) conn.RawTuple {
		return conn.TupleBetween(netip.MustParseAddrPort("10.9.0.10:4000"), netip.MustParseAddrPort(address))
	}
	var log bytes.Buffer
	connectionLog := NewConnectionLog(configs.LogConnectionsAll, slog.New(slog.NewTextHandler(&log, nil)))
	connectionLog.Add(files, ended(conn.EndClosed))
	connectionLog.AddLost(files, []conn.RawTuple{realClientTo("10.9.0.100:21"), realClientTo("10.9.0.100:30000")})
	for part, want := range map[string]bool{"end=closed": true, "stall=": false, "10.9.0.100:21": true, "10.9.0.100:30000": false} {
		if strings.Contains(log.String(), part) != want {
			t.Errorf("the log has %q: %v, want %v:\n%s", part, !want, want, &log)
		}
	}
}
