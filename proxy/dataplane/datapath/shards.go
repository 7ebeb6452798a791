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

// This file describes the shards to the data plane, see shard.h.

// partAt is the reverse of addressOf. The caller holds mu.
func (book *ServiceBook) partAt(at netip.AddrPort) (part conn.Part, ok bool) {
	var number uint8
	if shard := book.shardAt[at.Addr()]; shard != nil {
		number = uint8(shard.Number)
		at = netip.AddrPortFrom(shard.Of.Addresses[0].Address, at.Port())
	}
	s, ok := book.at(at)
	return conn.PartIn(s.ID, number), ok
}

// shardOf identifies a connection's shard by the source address of its legs. Replicated records carry no shard number,
// because gateways may number their shards differently. It returns 0 and false if the service has no such shard. The caller
// holds mu.
func (book *ServiceBook) shardOf(s *Service, e *planeEntry) (number uint8, isKnown bool) {
	if len(s.Shards) == 0 || SourceMode(e.Source) == SourceClient {
		return 0, true
	}
	for l := range e.Server {
		source, _ := e.End[l].To.AddrPorts()
		if shard := book.shardAt[source.Addr()]; shard != nil && shard.Of.Name == s.VirtualIP {
			return uint8(shard.Number), true
		}
	}
	return 0, false
}

// indexShards lists the shards of the services. The caller holds mu.
func (book *ServiceBook) indexShards() {
	book.partsByShard = map[string][]conn.Part{}
	book.shardAt = map[netip.Addr]*configs.Shard{}
	for _, s := range book.byID {
		for _, part := range s.parts() {
			name := s.shardName(part.Shard())
			book.partsByShard[name] = append(book.partsByShard[name], part)
		}
		for _, shard := range s.Shards {
			for _, a := range shard.Addresses {
				book.shardAt[a.Address] = shard
			}
		}
	}
	book.shardNames = slices.Sorted(maps.Keys(book.partsByShard))
}

// shareSlots tells the data plane which slots it may use for new connections. With n shards, each shard owns every nth slot,
// so two gateways never choose the same slot. With `spread`, a connection must use a slot of its own shard, so that only one
// gateway at a time replicates that slot. Other connections may use the slots of any shard that this gateway serves. The
// caller holds mu.
func (book *ServiceBook) shareSlots() {
	var shares []bool
	for _, name := range book.shardNames {
		shares = append(shares, slices.ContainsFunc(book.partsByShard[name], book.table.serves))
	}
	if len(shares) == 0 || slices.Equal(shares, book.shares) {
		return
	}
	book.shares = shares
	book.table.setShares(shares)
}

// shareOf returns the share of the slots in which a part opens connections, or anyShare. The caller holds mu.
func (book *ServiceBook) shareOf(part conn.Part) int {
	shards := book.byID[part.Service()].Shards
	if int(part.Shard()) >= len(shards) {
		return anyShare
	}
	share, _ := slices.BinarySearch(book.shardNames, shards[part.Shard()].Name)
	return share
}

// accountingOf returns shareOf a part, and whether the data plane counts the connections of the part's service.
func (book *ServiceBook) accountingOf(part conn.Part) (share int, needsLoads bool) {
	book.mu.Lock()
	defer book.mu.Unlock()
	return book.shareOf(part), book.byID[part.Service()].NeedsLoads
}

// putShards writes the shared addresses and their shards to the data plane. The caller holds mu.
func (book *ServiceBook) putShards() error {
	if len(book.byID) == 0 {
		return nil // a gateway that stops still needs them for its last connections
	}
	spreads := map[address]planeSpread{}
	addresses := map[address]planeShardAddress{}
	for _, s := range book.byID {
		if number, exists := s.unknownShard(); exists {
			book.table.globals.Standby[conn.PartIn(s.ID, number)] = 1
		}
		for _, shared := range s.Destinations {
			key := address{conn.WordsOf(shared)}
			if _, isDone := spreads[key]; isDone || len(s.Shards) == 0 {
				continue
			}
			spreads[key] = book.spreadOf(&s)
			for _, shard := range s.Shards {
				value := planeShardAddress{Shard: uint32(shard.Number)}
				value.Shared.Word = key.Word
				addresses[address{conn.WordsOf(shard.AddressLike(shared))}] = value
			}
		}
	}
	former := map[address]planeShardAddress{}
	var key address
	var value planeShardAddress
	all := book.maps.shardAddresses.Iterate()
	for all.Next(&key, &value) {
		former[key] = value
	}
	if !maps.Equal(former, addresses) {
		book.renumberShards()
	}
	book.table.globals.HasSpread = uint32(conn.Flag(len(spreads) > 0))
	return errors.Join(all.Err(), bpfmap.Replace(book.maps.shardAddresses, addresses), bpfmap.Replace(book.maps.spreads, spreads))
}

func (book *ServiceBook) spreadOf(s *Service) planeSpread {
	spread := planeSpread{Bucket: balance.Deal(s.Shards), Shards: uint32(len(s.Shards))}
	for number, part := range s.parts() {
		shard := &spread.Shard[number]
		shard.Share = uint32(book.shareOf(part))
		for _, a := range s.Shards[number].Addresses {
			source := &shard.Source[conn.Flag(a.Address.Is6())]
			source.Address.Word = conn.WordsOf(a.Address)
			source.Pool = poolKey([]netip.Addr{a.Address})
		}
	}
	return spread
}

// renumberShards updates the shard numbers of open connections after the list of shards has changed. The data plane recovers
// each renumbered connection as after a takeover. Connections to stand-ins are skipped, because their source address
// identifies no shard; the worker closes them. The caller holds mu.
func (book *ServiceBook) renumberShards() {
	for slot := range book.table.entries {
		e := &book.table.entries[slot]
		if !e.IsLive() || e.Termination == conn.TerminationStandIns {
			continue
		}
		e.lock()
		s, isConfigured := book.byID[e.Service]
		if number, _ := book.shardOf(&s, e); isConfigured && number != e.Shard {
			e.Shard = number
			e.Tenure = otherTenure
			book.table.marks.touch(uint32(slot))
		}
		e.unlock()
	}
}
