package datapath

import (
	"net/netip"
	"testing"
	"time"

	"sttcp/proxy/types/conn"
)

// idleEntry returns an open connection with two legs, whose last packets came at the time 0.
func idleEntry() *tableEntry {
	e := &tableEntry{}
	e.Conn.Phase = conn.PhaseServing
	e.Conn.Client.Edge = 65535
	e.Conn.Leg[0].State, e.Conn.Leg[1].State = conn.LegEstablished, conn.LegEstablished
	return e
}

func TestIdleLegIsProbed(t *testing.T) {
	const never = time.Duration(-1)
	for name, tc := range map[string]struct {
		keepAlive time.Duration
		change    func(c *conn.RawConn)
		want      time.Duration
	}{
		"the default":            {2 * time.Hour, func(*conn.RawConn) {}, probeIdleAfter},
		"a short keepalive":      {time.Minute, func(*conn.RawConn) {}, time.Minute},
		"one unanswered probe":   {2 * time.Hour, func(c *conn.RawConn) { c.Leg[1].IdleProbes = 1 }, firstProbePause},
		"two unanswered probes":  {2 * time.Hour, func(c *conn.RawConn) { c.Leg[1].IdleProbes = 2 }, 2 * firstProbePause},
		"a long silence":         {2 * time.Hour, func(c *conn.RawConn) { c.Leg[1].IdleProbes = 255 }, lastProbePause},
		"the same, more often":   {time.Second, func(c *conn.RawConn) { c.Leg[1].IdleProbes = 255 }, time.Second},
		"a paused client":        {time.Minute, func(c *conn.RawConn) { c.Client.Edge = 0 }, time.Minute},
		"a window that shrank":   {time.Minute, func(c *conn.RawConn) { c.Client.Edge, c.Sent.End = 0, 1000 }, never},
		"a server that has left": {time.Minute, func(c *conn.RawConn) { c.Leg[1].Close = conn.CloseFin }, never},
		"the only leg":           {time.Minute, func(c *conn.RawConn) { c.Leg[0].State = conn.LegNone }, never},
		"a dropped leg":          {time.Minute, func(c *conn.RawConn) { c.Leg[1].State = conn.LegDropped }, never},
	} {
		s := &commandSchedule{table: &connTable{globals: &planeGlobals{}}, limits: map[uint16]idleLimits{0: {keepAlive: tc.keepAlive}}, crowded: true}
		e := idleEntry()
		tc.change(&e.Conn)
		want := delayedCommand{conn.CommandProbeLeg, tc.want}
		if tc.want == never {
			want = delayedCommand{}
		}
		if got := s.nextProbe(e, 1, 0); got != want {
			t.Errorf("%s: the plan is %+v, want %+v", name, got, want)
		}
	}
}

// A re-encryptor answers each probe, so its leg is silent if the worker's connection to the server is.
func TestReencryptorIsSilentWithItsServer(t *testing.T) {
	reencryptor, direct := idleEntry(), idleEntry()
	reencryptor.Termination, direct.Termination = conn.TerminationReencryptors, conn.TerminationDirect
	reencryptor.RealClient = conn.TupleBetween(netip.MustParseAddrPort("10.0.0.1:4000"), netip.MustParseAddrPort("10.0.0.100:443"))
	reencryptor.Server = [2]uint16{6, 7}
	direct.RealClient, direct.Server[0] = reencryptor.RealClient, 7
	var x connTable
	for _, probes := range []uint8{idleProbes - 1, idleProbes, 0} {
		direct.Conn.Leg[0].IdleProbes = probes
		x.silentDirect.update(3, direct)
		if first, second := x.isSilent(reencryptor, 0), x.isSilent(reencryptor, 1); first || second != (probes == idleProbes) {
			t.Errorf("after %d unanswered probes of the second server, the legs are silent: %v and %v", probes, first, second)
		}
	}
}
