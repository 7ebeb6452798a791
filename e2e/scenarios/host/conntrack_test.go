package host

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/ti-mo/conntrack"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// TestFullConntrackTable fills the table of the gateway's host, which then drops the SYNs of clients and of health checks. The servers
// must stay up, an open connection must continue, and the status must name the table.
func TestFullConntrackTable(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7))
	g1 := w.Lab.Host("g1")
	_, err := g1.Run(w.Ctx, "nft", "table inet fw { chain in { type filter hook input priority 0; ct state established accept; }; }")
	w.Must(err)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7", Extra: "health: {interval: 100ms, timeout: 300ms, fall: 5}"}}})
	c := w.Dial(lab.VIP4, 7)
	w.Echoes(c)

	var table *conntrack.Conn
	w.Must(g1.Do(func() (err error) {
		table, err = conntrack.Dial(nil)
		return err
	}))
	defer table.Close()
	text, err := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_max") // StatsGlobal never returns, like Get
	w.Must(err)
	limit, err := strconv.Atoi(strings.TrimSpace(string(text)))
	w.Must(err)
	if limit > 1<<18 { // the limit belongs to the whole kernel, so the test cannot lower it
		t.Skipf("this machine's table has room for %d connections", limit)
	}
	const kept = conntrack.StatusAssured | conntrack.StatusConfirmed | conntrack.StatusSeenReply // the kernel evicts other entries
	next := netip.MustParseAddr("100.64.0.0")
	fill := func() { // it is repeated, because the entries of earlier checks expire
		for err = nil; err == nil; next = next.Next() {
			err = table.Create(conntrack.NewFlow(unix.IPPROTO_UDP, kept, next, next, 1, 2, 600, 0))
		}
		if !errors.Is(err, unix.ENOMEM) {
			t.Fatal(err)
		}
	}
	fill()
	w.Until("many health checks to be dropped", func() error {
		fill()
		processors, err := table.Stats()
		var drops uint32
		for _, p := range processors {
			drops += p.Drop
		}
		if drops < 20 {
			return errors.Join(err, fmt.Errorf("%d drops", drops))
		}
		return nil
	})
	w.Until("a refused client", func() error {
		fill()
		knock(w, lab.VIP4, 7)
		return w.Logged("this host refuses new connections")
	})
	w.WaitFinding(status.Refused, "its conntrack table is full")
	w.Echoes(c)
	if w.Logged("server state changed", "to=down") == nil {
		t.Error("a server was marked down")
	}
}
