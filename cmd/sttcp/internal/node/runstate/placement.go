package runstate

import (
	"fmt"
	"net/netip"
	"slices"

	"sttcp/configs"
)

// ShardPlacement contains the settings of a virtual IP that decide to which shard, and so to which gateway, a connection belongs.
type ShardPlacement struct {
	Addresses []netip.Addr   // for clients
	Shards    [][]netip.Addr // each shard's addresses; empty without spread
	Spreading []string       // the names of the services that spread
}

func placementOf(v *configs.VirtualIP) ShardPlacement {
	p := ShardPlacement{Addresses: addressesOf(v)}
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

// HarmfulChange compares p with the new configuration v and describes a change that would break open connections, or returns
// "". The text completes "a reload cannot ...". hasConnections reports whether a service has open connections.
func (p ShardPlacement) HarmfulChange(v *configs.VirtualIP, hasConnections func(service string) bool) string {
	if wasSpread := len(p.Shards) > 0; wasSpread != v.Spread {
		return "change spread"
	}
	next := placementOf(v)
	for number, prev := range p.Shards {
		continuesIt := func(shard []netip.Addr) bool { return slices.Equal(shard[:min(len(shard), len(prev))], prev) }
		switch now := slices.IndexFunc(next.Shards, continuesIt); {
		case now < 0:
			return fmt.Sprintf("remove or change the shard %v in source_addresses", prev)
		case number == 0 && now != 0:
			return "change the first entry in source_addresses"
		}
	}
	for _, s := range v.Services {
		if why := v.WhyNotSpread(&s); why != "" && slices.Contains(p.Spreading, s.Name) && hasConnections(s.Name) {
			return fmt.Sprintf("confine service %s to one gateway (%s)", s.Name, why)
		}
	}
	return ""
}

// IsContinuedBy reports whether v is the same virtual IP as p. It compares addresses, because a reload may rename a virtual
// IP.
func (p ShardPlacement) IsContinuedBy(v *configs.VirtualIP) bool {
	return haveInCommon(p.Addresses, addressesOf(v))
}

func haveInCommon(some, others []netip.Addr) bool {
	return slices.ContainsFunc(some, func(a netip.Addr) bool { return slices.Contains(others, a) })
}

func addressesOf(v *configs.VirtualIP) (all []netip.Addr) {
	for _, a := range v.Addresses {
		all = append(all, a.Address)
	}
	return all
}
