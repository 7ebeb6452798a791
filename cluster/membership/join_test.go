package membership

import (
	"context"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/takeover/dns"
)

type nameServer int32

const (
	working nameServer = iota
	failing
	silent
	withoutNames
)

// fakeDNS makes every name stand for the loopback address, and returns the function that changes the name server's state.
func fakeDNS(t *testing.T, first nameServer) (set func(nameServer)) {
	var state atomic.Int32
	state.Store(int32(first))
	original := lookUp
	t.Cleanup(func() { lookUp = original })
	lookUp = func(_ *dns.Host, ctx context.Context) ([]netip.Addr, error) {
		switch nameServer(state.Load()) {
		case working:
			return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
		case silent:
			<-ctx.Done()
			return nil, ctx.Err()
		case withoutNames:
			return nil, nil
		default:
			return nil, &net.DNSError{}
		}
	}
	return func(next nameServer) { state.Store(int32(next)) }
}

// joiningByName returns the configuration of w2, which knows another node only by a host name, and does not know its own address.
func joiningByName(t *testing.T, other node) *configs.Config {
	cfg := newConfig(t, "w2", secret, strings.Replace(other.Address(), "127.0.0.1", "w1.test", 1))
	cfg.Cluster.Gossip = netip.MustParseAddrPort("0.0.0.0:0")
	return cfg
}

// TestJoinsWhenDNSReturns starts a node for the first time during an outage of DNS.
func TestJoinsWhenDNSReturns(t *testing.T) {
	setDNS := fakeDNS(t, failing)
	first := start(t, "w1", secret)
	defer first.leave(t)
	second := startWith(t, joiningByName(t, first))
	defer second.leave(t)
	second.expect(t, "cannot resolve a name in cluster.join")
	second.SetClaims([]ActiveClaim{{Shard: "front"}})
	if nodes := second.Nodes(); !second.AwaitsNames() || len(nodes) != 1 || !nodes[0].Alive {
		t.Errorf("awaits names: %t, nodes: %+v", second.AwaitsNames(), nodes)
	}
	setDNS(working)
	second.expect(t, "up w1")
	if second.AwaitsNames() {
		t.Error("the node still awaits names")
	}
}

// TestNextDaemonNeedsNoDNS checks that a restarted node uses the stored addresses, and that a damaged file is replaced.
func TestNextDaemonNeedsNoDNS(t *testing.T) {
	setDNS := fakeDNS(t, working)
	first := start(t, "w1", secret)
	defer first.leave(t)
	cfg := joiningByName(t, first)
	labtest.Must(t, os.WriteFile(filepath.Join(cfg.Node.StateDir, seedFile), []byte("damaged"), 0o600))
	for _, state := range []nameServer{working, failing, silent, withoutNames} {
		setDNS(state)
		second := startWith(t, cfg)
		labtest.WaitFor(t, func() bool { return len(second.Nodes()) == 2 })
		second.leave(t)
	}
}

// TestAbsentNameIsNotAwaited checks that a node does not wait for a name that does not exist, such as that of a stopped container.
func TestAbsentNameIsNotAwaited(t *testing.T) {
	fakeDNS(t, withoutNames)
	n := start(t, "w1", secret, "w2.test:7946")
	defer n.leave(t)
	labtest.WaitFor(t, func() bool { return !n.AwaitsNames() })
}

// TestFindsCallerWithoutDNS checks that a node without any address joins a node that has connected to it.
func TestFindsCallerWithoutDNS(t *testing.T) {
	fakeDNS(t, silent)
	first := start(t, "w1", secret)
	defer first.leave(t)
	cfg := joiningByName(t, first)
	cfg.Cluster.Gossip = netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), uint16(first.sockets.port()))
	second := startWith(t, cfg)
	defer second.leave(t)
	second.Suggest("w1", netip.MustParseAddr("127.0.0.1"))
	second.expect(t, "up w1")
}

// TestReturnAtNewAddress lets a node die and return at once, before gossip has noticed its death.
func TestReturnAtNewAddress(t *testing.T) {
	first := start(t, "w1", secret)
	defer first.leave(t)
	second := start(t, "w2", secret, first.Address())
	first.expect(t, "up w2")
	second.stop()
	labtest.Must(t, second.list.Load().Shutdown())
	cfg := newConfig(t, "w2", secret, first.Address())
	cfg.Cluster.Gossip = netip.MustParseAddrPort("127.0.0.2:0")
	moved := startWith(t, cfg)
	defer moved.leave(t)
	first.expect(t, "down w2")
	first.expect(t, "up w2 witness 127.0.0.2:7947")
	if nodes := slices.Concat(first.Nodes(), moved.Nodes()); slices.ContainsFunc(nodes, func(n Node) bool { return n.Namesake != "" }) {
		t.Errorf("nodes: %+v", nodes)
	}
}
