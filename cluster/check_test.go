package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"sync"
	"testing"
	"time"

	"sttcp/cluster/election"
	"sttcp/configs"
	"sttcp/e2e/harness/fakeclock"
)

func (standby) RemoveNeighbours() {}

// TestChecksShareServers counts the connections of one round of checks, in which no virtual IP replies. Only those virtual IPs
// may count that as silence whose own server has replied.
func TestChecksShareServers(t *testing.T) {
	fakeclock.Test(t, func(t *testing.T) {
		const vips = 100
		dead, first, second := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")
		cfg := &configs.Config{
			Node:    configs.Node{Name: "g1", RunDir: t.TempDir(), StateDir: t.TempDir()},
			Cluster: &configs.Cluster{Voters: []string{"g1", "g2"}, Timing: configs.Timing{Heartbeat: time.Second, Lease: 5 * time.Second}},
		}
		gateways := map[string]LocalShard{}
		want := map[netip.Addr]int{dead: 1, first: 1}
		for i := range vips {
			address := netip.AddrFrom4([4]byte{10, 1, 0, byte(i)})
			servers := []configs.Server{{Address: dead, Port: 80}, {Address: first, Port: 80}, {Address: second, Port: 80}}
			if i == 0 {
				servers = servers[:1]
			}
			cfg.VirtualIPs = append(cfg.VirtualIPs, configs.VirtualIP{
				Name: fmt.Sprint(i), Addresses: []configs.VIPAddress{{Address: address}},
				Services: []configs.Service{{Ports: []configs.PortRange{{First: 80, Last: 80}}, Servers: servers}},
			})
			gateways[fmt.Sprint(i)] = standby{}
			want[address] = checkTries
		}
		m, err := New(cfg, Options{Gateways: gateways, Replication: standby{}, Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		var mu sync.Mutex
		asked := map[netip.Addr]int{}
		m.ask = func(ctx context.Context, addr netip.AddrPort) bool {
			mu.Lock()
			asked[addr.Addr()]++
			mu.Unlock()
			if addr.Addr() == first || addr.Addr() == second {
				return true
			}
			<-ctx.Done()
			return false
		}
		for _, e := range m.elections {
			e.machine.SetEligibility(now(), election.Eligible, nil)
		}
		m.checkAll()
		if !maps.Equal(asked, want) {
			t.Errorf("connections: %v, want %v", asked, want)
		}
		for i, e := range m.elections {
			if isIsolated := !e.isolatedAt.IsZero(); isIsolated != (i == 0) {
				t.Errorf("virtual IP %d: isolated is %t", i, isIsolated)
			}
		}
	})
}
