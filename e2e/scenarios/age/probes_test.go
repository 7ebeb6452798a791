package age

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/ti-mo/conntrack"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers/health"
)

// firstCheckPort is the lowest source port of a health check. Legs come from the same address, but from lower ports.
var firstCheckPort = health.SourcePorts.First

// TestIdleLegsBehindFirewall puts the backup behind a firewall whose idle timeout is longer than `keepalive`. The backup's legs
// must stay open there, so that idle connections survive their primary.
func TestIdleLegsBehindFirewall(t *testing.T) {
	t.Parallel()
	const rules = `table inet firewall { chain input { type filter hook input priority 0;
		ct state established accept; tcp flags & (syn | ack) == syn accept; meta l4proto tcp drop; }; }`
	w := newAgeWorld(t, []string{"two-legs", "stateful", "tls"})
	backup := w.Lab.Host("s2")
	_, err := backup.Run(w.Ctx, "nft", rules)
	w.Must(err, backup.Sysctl("net.netfilter.nf_conntrack_tcp_timeout_established=5", "net.netfilter.nf_conntrack_tcp_loose=0"))
	w.MustStart(w.config())
	w.connectIdle()
	w.waitProtected()

	// Nothing probes this connection. When the firewall has dropped it, the older legs have been idle for even longer.
	direct := w.Dial(backup.Addr4(), twoLegs.serverPort)
	w.Must(direct.SetKeepAlive(false))
	w.Echoes(direct)
	if !w.isTracked(backup, direct) {
		t.Fatal("the firewall does not track the direct connection")
	}
	labtest.WaitFor(t, func() bool { return !w.isTracked(backup, direct) })

	w.waitProtected()
	failServer(rig.Killed, "s1")(w)
	w.allGoOn()
}

// isTracked reports whether a host's connection tracking knows a client's connection.
func (w *ageWorld) isTracked(h *lab.Host, c *rig.Conn) bool {
	w.Helper()
	var flows []conntrack.Flow
	w.Must(h.Do(func() error {
		table, err := conntrack.Dial(nil)
		if err != nil {
			return err
		}
		defer table.Close()
		flows, err = table.Dump(nil)
		return err
	}))
	return slices.ContainsFunc(flows, func(f conntrack.Flow) bool {
		return netip.AddrPortFrom(f.TupleOrig.IP.SourceAddress, f.TupleOrig.Proto.SourcePort) == addressOf(c)
	})
}

func addressOf(c *rig.Conn) netip.AddrPort { return c.LocalAddr().(*net.TCPAddr).AddrPort() }

// TestSilentLegIsNoProtection drops the packets of an idle connection's backup leg, while the server passes its health checks.
// The status must not call the connection protected. But the gateway keeps the leg, which protects again when its packets pass.
func TestSilentLegIsNoProtection(t *testing.T) {
	t.Parallel()
	w := newAgeWorld(t, []string{"two-legs", "tls"})
	w.MustStart(w.config())
	backup := w.Lab.Host("s2")
	wire := labtest.Capture(t, backup)
	w.connectIdle()
	w.waitProtected()

	repair, err := backup.DropArriving(fmt.Sprint("tcp sport < ", firstCheckPort))
	w.Must(err)
	for _, c := range w.clients {
		w.AwaitStatusOf(c.Conn, "the end of the protection of "+c.name, func(s status.Connection) bool { return !s.Protected })
	}
	for _, c := range w.clients {
		w.waitProbes(wire, c, len(w.probesOf(wire, c))+3)
	}
	for _, c := range w.clients {
		conn, err := w.Connection(c.Conn)
		w.Must(err, w.HasLegs(c.Conn, "s1", "s2"), w.Healthy(c.service.name+"/s2"))
		if conn.Protected {
			t.Errorf("%s is protected by a silent leg: %+v", c.name, conn)
		}
	}

	w.Must(repair())
	w.waitProtected()
	for _, c := range w.clients {
		if conn, err := w.Connection(c.Conn); err != nil || conn.Joins > 0 {
			t.Errorf("a new leg has replaced the silent leg of %s: %+v (%v)", c.name, conn, err)
		}
	}
	failServer(rig.Killed, "s1")(w)
	w.allGoOn()
}

// TestProbesDoNotReachClients checks that an idle client gets only its own keep-alives, while the gateway probes its legs. Any
// further segment would wake a client that sleeps.
func TestProbesDoNotReachClients(t *testing.T) {
	t.Parallel()
	w := newAgeWorld(t, []string{"one-leg", "two-legs", "stateful", "resume"})
	w.MustStart(w.config())
	atClient, atPrimary := labtest.Capture(t, w.Lab.Host(world.ClientHost)), labtest.Capture(t, w.Lab.Host("s1"))
	began := time.Now()
	w.connectIdle()
	for _, c := range w.clients {
		if c.service.legs == 2 {
			w.waitProbes(atPrimary, c, 3)
		}
	}
	for _, c := range w.clients {
		if probes := w.probesOf(atPrimary, c); c.service.legs == 1 && len(probes) > 0 {
			t.Errorf("the only leg of %s has received %d probes", c.name, len(probes))
		}
	}

	segments := w.Segments(atClient)
	periods := int(time.Since(began) / keepAlive)
	for _, c := range w.clients {
		keepAlives, others := afterData(segments, func(s world.Segment) bool { return s.Dst == addressOf(c.Conn) })
		if len(keepAlives) == 0 || len(keepAlives) > periods {
			t.Errorf("%s has got %d keep-alives, want 1 to %d", c.name, len(keepAlives), periods)
		}
		for _, s := range others {
			t.Errorf("%s has got a segment that is no keep-alive: %+v", c.name, *s.TCP)
		}
	}
	w.allGoOn()
}

// probesOf returns the probes of a client's leg in the capture of a server. No other client may use the same server port.
func (w *ageWorld) probesOf(wire *labtest.Captured, c *client) []world.Segment {
	w.Helper()
	probes, _ := afterData(w.Segments(wire), func(s world.Segment) bool {
		return s.Src.Port() < firstCheckPort && int(s.Dst.Port()) == c.service.serverPort
	})
	return probes
}

// waitProbes waits until probesOf returns at least n probes.
func (w *ageWorld) waitProbes(wire *labtest.Captured, c *client, n int) {
	w.Helper()
	w.Until("probes of the leg of "+c.name, func() error {
		if got := len(w.probesOf(wire, c)); got < n {
			return fmt.Errorf("the server has got %d of %d", got, n)
		}
		return nil
	})
}

// afterData returns the segments that follow the last payload in one direction of a connection. A keep-alive is an empty segment
// whose sequence number is one too low.
func afterData(all []world.Segment, isInDirection func(world.Segment) bool) (keepAlives, others []world.Segment) {
	var next uint32
	for _, s := range all {
		isBare := !s.SYN && !s.FIN && !s.RST
		switch {
		case !isInDirection(s):
		case s.Length > 0:
			next = s.Seq + uint32(s.Length)
			keepAlives, others = nil, nil
		case isBare && s.Seq == next-1:
			keepAlives = append(keepAlives, s)
		default:
			others = append(others, s)
		}
	}
	return keepAlives, others
}
