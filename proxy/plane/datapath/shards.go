package datapath

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	"sttcp/configs"
	"sttcp/proxy/plane/datapath/bpfmap"
	"sttcp/proxy/servers/balance"
	"sttcp/proxy/types/conn"
)

// This file describes the shards to the data plane, see shard.h.

// anyShare stands for all slots of the shards that this gateway serves.
const anyShare = int(planeConstantC_ANY_SHARE)

// parts returns the parts of a service, by the numbers of their shards.
func (s *Service) parts() (all []conn.Part) {
	for shard := range max(1, len(s.Shards)) {
		all = append(all, conn.PartIn(s.ID, uint8(shard)))
	}
	return all
}

// shardName returns the name of the service's shard with a number.
func (s *Service) shardName(number uint8) string {
	if number == 0 {
		return s.VirtualIP
	}
	return s.Shards[number].Name
}

// addressOf returns the address and port by which other gateways know a part of the service.
func (s *Service) addressOf(part conn.Part) netip.AddrPort {
	if part.Shard() == 0 {
		return s.address()
	}
	return netip.AddrPortFrom(s.Shards[part.Shard()].Addresses[0].Address, s.address().Port())
}

// partAt is the reverse of addressOf. The caller holds mu.
func (book *serviceBook) partAt(at netip.AddrPort) (part conn.Part, ok bool) {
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
func (book *serviceBook) shardOf(s *Service, e *planeEntry) (number uint8, isKnown bool) {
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

// unknownShard returns a placeholder number for shards that other gateways already have, because they were reloaded first.
// This gateway never serves those shards' connections, but stores them so that it does not reuse their slots. exists is false
// if the service cannot get another shard.
func (s *Service) unknownShard() (number uint8, exists bool) {
	return uint8(len(s.Shards)), len(s.Shards) > 0 && len(s.Shards) < configs.MaxShards
}

// inShard returns a copy of a server with the source address that a shard uses for it, like home_source in shard.h.
func (s *Service) inShard(server Server, number uint8) Server {
	if int(number) < len(s.Shards) && s.Termination != conn.TerminationStandIns {
		server.Source = s.Shards[number].AddressLike(server.Address)
	}
	return server
}

// indexShards lists the shards of the services. The caller holds mu.
func (book *serviceBook) indexShards() {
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
func (book *serviceBook) shareSlots() {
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
func (book *serviceBook) shareOf(part conn.Part) int {
	shards := book.byID[part.Service()].Shards
	if int(part.Shard()) >= len(shards) {
		return anyShare
	}
	share, _ := slices.BinarySearch(book.shardNames, shards[part.Shard()].Name)
	return share
}

// accountingOf returns shareOf a part, and whether the data plane counts the connections of the part's service.
func (book *serviceBook) accountingOf(part conn.Part) (share int, needsLoads bool) {
	book.mu.Lock()
	defer book.mu.Unlock()
	return book.shareOf(part), book.byID[part.Service()].NeedsLoads
}

// putShards writes the shared addresses and their shards to the data plane. The caller holds mu.
func (book *serviceBook) putShards(to *planeMaps) error {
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
	all := to.ShardAddresses.Iterate()
	for all.Next(&key, &value) {
		former[key] = value
	}
	if !maps.Equal(former, addresses) {
		book.renumberShards()
	}
	book.table.globals.HasSpread = uint32(conn.Flag(len(spreads) > 0))
	return errors.Join(all.Err(), bpfmap.Replace(to.ShardAddresses, addresses), bpfmap.Replace(to.Spreads, spreads))
}

func (book *serviceBook) spreadOf(s *Service) planeSpread {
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
func (book *serviceBook) renumberShards() {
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

// servesAny reports whether this gateway serves a service in any shard.
func (t *table) servesAny(s *Service) bool { return slices.ContainsFunc(s.parts(), t.serves) }

// Serves reports whether this gateway serves a service in any shard, see SetStandby.
func (d *Datapath) Serves(service uint16) bool {
	s := d.services.get(service)
	s.ID = service // a removed service may still have connections
	return d.table.servesAny(&s)
}

// ShardOf returns the number of a connection's shard.
func (d *Datapath) ShardOf(id conn.ID) uint8 { return d.table.entries[id.Slot].Shard }

// address returns one address and port of a service, by which other gateways know the service.
func (s *Service) address() netip.AddrPort {
	return netip.AddrPortFrom(s.Destinations[0], s.ports()[0].First)
}
