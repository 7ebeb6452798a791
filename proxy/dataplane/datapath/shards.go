package datapath

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/servers/balance"
	"sttcp/proxy/types/conn"
)

// This file describes the shards to the data plane; see shard.h.

// serviceShardAt is the reverse of addressOf. The caller holds mu.
func (table *ServiceTable) serviceShardAt(at netip.AddrPort) (serviceShard conn.ServiceShard, ok bool) {
	var number uint8
	if shard := table.shardAt[at.Addr()]; shard != nil {
		number = uint8(shard.Number)
		at = netip.AddrPortFrom(shard.Of.Addresses[0].Address, at.Port())
	}
	s, ok := table.at(at)
	return conn.ServiceShardIn(s.ID, number), ok
}

// shardOf identifies a connection's shard by the source address of its legs. Replicated records carry no shard number,
// because gateways may number their shards differently. It returns 0 and false if the service has no such shard. The caller
// holds mu.
func (table *ServiceTable) shardOf(s *Service, e *tableEntry) (number uint8, isKnown bool) {
	if len(s.Shards) == 0 || SourceMode(e.Source) == SourceClient {
		return 0, true
	}
	for l := range e.Server {
		source, _ := e.End[l].To.AddrPorts()
		if shard := table.shardAt[source.Addr()]; shard != nil && shard.Of.Name == s.VirtualIP {
			return uint8(shard.Number), true
		}
	}
	return 0, false
}

// indexShards lists the shards of the services. The caller holds mu.
func (table *ServiceTable) indexShards() {
	table.byShardName = map[string][]conn.ServiceShard{}
	table.shardAt = map[netip.Addr]*configs.Shard{}
	for _, s := range table.byID {
		for _, serviceShard := range s.serviceShards() {
			name := s.shardName(serviceShard.Shard())
			table.byShardName[name] = append(table.byShardName[name], serviceShard)
		}
		for _, shard := range s.Shards {
			for _, a := range shard.Addresses {
				table.shardAt[a.Address] = shard
			}
		}
	}
	table.shardNames = slices.Sorted(maps.Keys(table.byShardName))
}

// shareSlots tells the data plane which slots it may use for new connections. With n shards, each shard owns every nth slot,
// so two gateways never choose the same slot. With `spread`, a connection must use a slot of its own shard, so that only one
// gateway at a time replicates that slot. Other connections may use the slots of any shard that this gateway serves. The
// caller holds mu.
func (table *ServiceTable) shareSlots() {
	var shares []bool
	for _, name := range table.shardNames {
		shares = append(shares, slices.ContainsFunc(table.byShardName[name], table.table.serves))
	}
	if len(shares) == 0 || slices.Equal(shares, table.shares) {
		return
	}
	table.shares = shares
	table.table.setShares(shares)
}

// shareOf returns the share of the slots in which a service shard opens connections, or anyShare. The caller holds mu.
func (table *ServiceTable) shareOf(serviceShard conn.ServiceShard) int {
	shards := table.byID[serviceShard.Service()].Shards
	if int(serviceShard.Shard()) >= len(shards) {
		return anyShare
	}
	share, _ := slices.BinarySearch(table.shardNames, shards[serviceShard.Shard()].Name)
	return share
}

// accountingOf returns a service shard's share (see shareOf) and whether its service needs replicated connections to be counted
// immediately.
func (table *ServiceTable) accountingOf(serviceShard conn.ServiceShard) (share int, needsLoads bool) {
	table.mu.Lock()
	defer table.mu.Unlock()
	return table.shareOf(serviceShard), table.byID[serviceShard.Service()].NeedsLoads
}

// putShards writes the shared addresses and their shards to the data plane. The caller holds mu.
func (table *ServiceTable) putShards() error {
	if len(table.byID) == 0 {
		return nil // a gateway that is shutting down still needs them for its last connections
	}
	spreads := map[address]planeSpread{}
	addresses := map[address]planeShardAddress{}
	for _, s := range table.byID {
		if number, exists := s.unknownShard(); exists {
			table.table.globals.Standby[conn.ServiceShardIn(s.ID, number)] = 1
		}
		for _, shared := range s.Destinations {
			key := address{conn.WordsOf(shared)}
			if _, isDone := spreads[key]; isDone || len(s.Shards) == 0 {
				continue
			}
			spreads[key] = table.spreadOf(&s)
			for _, shard := range s.Shards {
				value := planeShardAddress{Shard: uint32(shard.Number)}
				value.Shared.Word = key.Word
				addresses[address{conn.WordsOf(shard.AddressLike(shared))}] = value
			}
		}
	}
	prev := map[address]planeShardAddress{}
	var key address
	var value planeShardAddress
	all := table.maps.shardAddresses.Iterate()
	for all.Next(&key, &value) {
		prev[key] = value
	}
	if !maps.Equal(prev, addresses) {
		table.renumberShards()
	}
	table.table.globals.HasSpread = uint32(conn.Flag(len(spreads) > 0))
	return errors.Join(all.Err(), bpfmap.Replace(table.maps.shardAddresses, addresses), bpfmap.Replace(table.maps.spreads, spreads))
}

func (table *ServiceTable) spreadOf(s *Service) planeSpread {
	spread := planeSpread{Bucket: balance.Deal(s.Shards), Shards: uint32(len(s.Shards))}
	for number, serviceShard := range s.serviceShards() {
		shard := &spread.Shard[number]
		shard.Share = uint32(table.shareOf(serviceShard))
		for _, a := range s.Shards[number].Addresses {
			source := &shard.Source[conn.Flag(a.Address.Is6())]
			source.Address.Word = conn.WordsOf(a.Address)
			source.Pool = poolKey([]netip.Addr{a.Address})
		}
	}
	return spread
}

// renumberShards updates the shard numbers of open connections after the list of shards has changed. The data plane recovers
// each renumbered connection as after a takeover. Connections to re-encryptors are skipped, because their source address
// identifies no shard; the worker closes them. The caller holds mu.
func (table *ServiceTable) renumberShards() {
	for slot := range table.table.entries {
		e := &table.table.entries[slot]
		if !e.IsLive() || e.Termination == conn.TerminationReencryptors {
			continue
		}
		e.lock()
		s, isConfigured := table.byID[e.Service]
		if number, _ := table.shardOf(&s, e); isConfigured && number != e.Shard {
			e.Shard = number
			e.TakeoverEpoch = otherEpoch
			table.table.bitmaps.touch(uint32(slot))
		}
		e.unlock()
	}
}
