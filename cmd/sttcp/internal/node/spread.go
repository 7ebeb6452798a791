package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"sttcp/configs"
	"sttcp/proxy/wait"
	"sttcp/takeover/vip"
)

// This file has what a node does for the virtual IPs with spread, besides the elections of their shards.

// sharedAddrs returns the addresses that all gateways have.
func sharedAddrs(cfg *configs.Config) (all []vip.Addr) {
	for i := range cfg.VirtualIPs {
		all = append(all, vip.SharedOf(&cfg.VirtualIPs[i])...)
	}
	return all
}

// sharing has the shared addresses that the host must have now. A routing daemon announces them as long as it does.
type sharing struct {
	mu    sync.Mutex // also held while they are restored
	addrs []vip.Addr
}

// share gives the host the shared addresses of the shards that meet a condition, and removes the others.
func (g *gateway) share(isWanted func(*shard) bool) error {
	var wanted []vip.Addr
	for _, s := range g.shards {
		if shared := vip.SharedOf(s.cfg.Of); len(shared) > 0 && !slices.Contains(wanted, shared[0]) && isWanted(s) {
			wanted = append(wanted, shared...)
		}
	}
	g.sharing.mu.Lock()
	defer g.sharing.mu.Unlock()
	if slices.Equal(wanted, g.sharing.addrs) {
		return nil
	}
	g.sharing.addrs = wanted
	withdrawn := slices.DeleteFunc(sharedAddrs(g.cfg), func(a vip.Addr) bool { return slices.Contains(wanted, a) })
	g.log.Info("shared addresses changed", "present", wanted, "withdrawn", withdrawn)
	_, removeErr := g.parts.remove(withdrawn)
	_, err := g.parts.ensure(wanted) // after an error, restore tries again
	return errors.Join(removeErr, err)
}

// shareAddresses adds the shared addresses to the host, which attracts packets.
func (g *gateway) shareAddresses() error {
	if len(sharedAddrs(g.cfg)) == 0 {
		return nil
	}
	if err := g.share(func(*shard) bool { return true }); err != nil {
		return err
	}
	g.runUntilStop("stop following the shared addresses", g.withdrawWhileCutOff)
	return nil
}

// withdrawWhileCutOff keeps a shared address from the host while it can neither serve packets nor pass them on, until ctx ends.
// Its routers may still hear it on another interface.
func (g *gateway) withdrawWhileCutOff(ctx context.Context) {
	isConnected := func(s *shard) bool { return !g.member.Election(s.cfg.Name).IsCutOff() }
	for wait.Sleep(ctx, g.cfg.Cluster.Timing.Heartbeat) {
		if err := g.share(isConnected); err != nil {
			g.log.Error("cannot change the shared addresses", "error", err)
		}
	}
}

const (
	withdrawalLimit = 2 * time.Second        // how long a clean stop passes packets on while the routers withdraw its route
	withdrawalQuiet = 200 * time.Millisecond // after this time without a packet, they have done that
)

// withdrawShared removes the shared addresses after the shards were handed over, and waits until the routers have noticed that. A
// gateway that has found no successor for a shard keeps the address for its connections.
func (g *gateway) withdrawShared(ctx context.Context) error {
	if len(sharedAddrs(g.cfg)) == 0 {
		return nil
	}
	if err := g.share((*shard).HasAddress); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, withdrawalLimit)
	defer cancel()
	for passed := uint64(0); ; {
		counters, err := g.proxy.Counters()
		if err != nil || counters.Passed == passed || !wait.Sleep(ctx, withdrawalQuiet) {
			return err
		}
		passed = counters.Passed
	}
}

// placement says where the connections to a virtual IP are.
type placement struct {
	Addresses []netip.Addr   // for clients
	Shards    [][]netip.Addr // the addresses of each one; none without spread
	Spreading []string       // the names of the services that spread
}

func placementOf(v *configs.VirtualIP) placement {
	p := placement{Addresses: addressesOf(v)}
	if !v.Spread {
		return p
	}
	for _, shard := range v.Shards() {
		p.Shards = append(p.Shards, addressesOf(&shard.VirtualIP))
	}
	for _, s := range v.Services {
		if v.Spreads(&s) {
			p.Spreading = append(p.Spreading, s.Name)
		}
	}
	return p
}

// harmfulChange returns the change from this placement to a virtual IP's that open connections would not survive, or "". The text
// completes "cannot". hasConnections says which services have some.
func (p placement) harmfulChange(v *configs.VirtualIP, hasConnections func(service string) bool) string {
	if wasSpread := len(p.Shards) > 0; wasSpread != v.Spread {
		return "change spread"
	}
	next := placementOf(v)
	for number, former := range p.Shards {
		continuesIt := func(shard []netip.Addr) bool { return slices.Equal(shard[:min(len(shard), len(former))], former) }
		switch now := slices.IndexFunc(next.Shards, continuesIt); {
		case now < 0:
			return fmt.Sprintf("remove or change the shard %v in source_addresses", former)
		case number == 0 && now != 0:
			return "change the first of source_addresses"
		}
	}
	for _, s := range v.Services {
		if why := v.WhyNotSpread(&s); why != "" && slices.Contains(p.Spreading, s.Name) && hasConnections(s.Name) {
			return fmt.Sprintf("confine service %s to one gateway (%s)", s.Name, why)
		}
	}
	return ""
}

// These prefixes and a name are additions to the fixed settings: a gateway has connections of the virtual IP or the service.
const (
	usedVirtualIP = "virtual_ip_in_use="
	usedService   = "service_in_use="
)

// checkPlacements returns an error if a reload would end connections, because they would belong to other shards.
func checkPlacements(cfg *configs.Config, running record, fixed []string) error {
	hasConnections := func(service string) bool { return slices.Contains(fixed, usedService+service) }
	for name, former := range running.Placements {
		if !slices.Contains(fixed, usedVirtualIP+name) {
			continue
		}
		for _, v := range cfg.VirtualIPs {
			if change := former.harmfulChange(&v, hasConnections); change != "" && haveInCommon(former.Addresses, addressesOf(&v)) {
				return fmt.Errorf("virtual IP %s has open connections, so a reload cannot %s: "+
					"wait until they have ended, or stop all gateways and start them again", v.Name, change)
			}
		}
	}
	return nil
}
