package proof

import (
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
)

// readNumber returns the number that a shell command prints on a host.
func readNumber(w *world.World, h *lab.Host, command string) int {
	w.Helper()
	text, err := h.Run(w.Ctx, "sh", "-c", command)
	w.Must(err)
	n, err := strconv.Atoi(strings.TrimSpace(text))
	w.Must(err)
	return n
}

// tcpCounter returns one of the counters that nstat shows on a host.
func tcpCounter(w *world.World, h *lab.Host, name string) int {
	w.Helper()
	return readNumber(w, h, "nstat -asz "+name+" | awk '/^Tcp/ { print $2 }'")
}

// packetsSent returns how many packets an interface of the gateway has sent.
func packetsSent(w *world.World, dev string) int {
	w.Helper()
	return readNumber(w, w.Gateway.Host, fmt.Sprintf(`awk '$1 == "%s:" { print $11 }' /proc/net/dev`, dev))
}

// TestGateKeepsOrder checks that no packet overtakes another at the gate: neither the rest of a card's batch, nor a packet of the
// other server on another processor.
func TestGateKeepsOrder(t *testing.T) {
	t.Parallel()
	for name, way := range map[string]struct {
		cards           lab.Cards
		ipv6            bool
		backupProcessor int
	}{
		"batches":           {cards: lab.AlwaysCards},
		"batches with IPv6": {cards: lab.AlwaysCards, ipv6: true},
		"two processors":    {cards: lab.NoCards, backupProcessor: min(1, runtime.NumCPU()-1)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{Cards: way.cards, CongestionControl: "cubic"})
			for _, h := range w.Lab.Hosts {
				// With these buffers, neither the card's ring nor the client's socket overflows.
				w.Must(h.PinFrames(0), h.Sysctl("net.ipv4.tcp_wmem=4096 65536 100000", "net.ipv4.tcp_rmem=4096 134217728 134217728"))
			}
			w.Must(w.Lab.Host("s2").PinFrames(way.backupProcessor))
			file := content.Content{Seed: 1, Size: 32 << 20}
			serveUnevenly(w, "", file.Reader())
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "web", Ports: "80", IPv6: way.ipv6, Extra: "lag: {hold: 1m, limit: 1m}"}}})
			w.Must(download(w.Dial(world.VIP(way.ipv6), 80), 0, file))
			client := w.Lab.Host(world.ClientHost)
			if n := tcpCounter(w, client, "TcpExtTCPOFOQueue"); n > 0 {
				t.Fatalf("%d packets have reached the client out of order", n)
			}
			if packetsSent(w, "sttcp-split") == 0 {
				t.Error("the gate has cut no packet")
			}
		})
	}
}

// TestCopyForUnknownNeighbourIsNotQueued checks that such a copy avoids the veth pair, where later packets would overtake it.
func TestCopyForUnknownNeighbourIsNotQueued(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(9000))
	w.Must(w.Lab.Host("g1").Sysctl("net.ipv6.conf.default.disable_ipv6=1")) // or the kernel sends MLD reports on the new pair
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "9000", Extra: "lag: {hold: 1m, limit: 1m}"}}})
	c := w.Dial(lab.VIP4, 9000)
	w.Echoes(c)
	w.Must(w.Gateway.Crash()) // the daemon uses the veth pair too
	before := packetsSent(w, "sttcp-out")
	w.Must(w.Gateway.Host.IP("neigh flush all"))
	w.Must(c.Send("wait 1100ms")) // the cached hops expire meanwhile
	w.Echoes(c)
	w.Echoes(c)
	if n := packetsSent(w, "sttcp-out") - before; n > 0 {
		t.Errorf("%d packets have crossed the veth pair", n)
	}
}

// TestClientGetsOneFlow checks that routers cannot tell the two servers' packets apart, and send them on different paths.
func TestClientGetsOneFlow(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	client := w.Lab.Host(world.ClientHost)
	_, err := client.Run(w.Ctx, "nft", "add table ip6 flows; add chain ip6 flows in { type filter hook input priority 0; }; "+
		"add rule ip6 flows in tcp sport 9000 ip6 flowlabel != 0 counter")
	w.Must(err)
	w.Serve(world.TestServer(9000))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "9000", IPv6: true}}})
	w.Echoes(w.Dial(lab.VIP6, 9000))
	rules, err := client.Run(w.Ctx, "nft", "list table ip6 flows")
	w.Must(err)
	w.WantOutput(rules, "counter packets 0 ")
}
