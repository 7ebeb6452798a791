package datapath

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"sttcp/proxy/plane/datapath/relay"
	"sttcp/proxy/types/conn"
)

// This file has what the joiner needs from the data plane.

// Progress returns a connection as of its last packet. It reports whether the connection has not ended.
func (d *Datapath) Progress(id conn.ID) (conn.Progress, bool) {
	e := d.table.entries[id.Slot].read()
	if e.Generation != id.Generation || !e.IsLive() {
		return conn.Progress{}, false
	}
	progress := e.Progress()
	progress.IsUnsure = progress.IsUnsure || !d.table.isCurrent(&e)
	for l := range progress.Legs {
		progress.Legs[l].Addr = d.services.serverAddr(&e, l)
	}
	return progress, true
}

// addressLeg writes the addresses, ports and interface of a joining leg into a command's frame.
func (book *serviceBook) addressLeg(id conn.ID, command conn.Command, f *conn.RawCommandFrame) error {
	e := book.table.entries[id.Slot].read()
	replacesParked := command.Leg == int(e.Conn.Primary&1) && e.Conn.Phase == conn.PhaseParked
	if e.Generation != id.Generation || e.HasLeg(command.Leg) && !replacesParked {
		return nil // the data plane ignores the command
	}
	book.mu.Lock()
	s := book.byID[e.Service]
	book.mu.Unlock()
	i := slices.IndexFunc(s.Servers, func(server Server) bool { return server.ID == command.Server })
	if i < 0 {
		return errors.New("the service no longer has this server")
	}
	server := s.inShard(s.Servers[i], e.Shard)
	source, err := e.sourceTowards(&s, server)
	if err != nil {
		return err
	}
	to := &f.End.To
	to.Src.Word = conn.WordsOf(source)
	to.Dst.Word = conn.WordsOf(server.Address)
	to.Sport = e.End[e.Conn.Primary&1].To.Sport
	to.Dport = conn.BigEndian(cmp.Or(server.Port, e.ArrivalPort()))
	f.End.Hop.Ifindex = uint32(server.Interface)
	f.End.Hop.Until = planeClock() - hopExpired
	f.Server = server.ID
	// An edit of the ports can give a server a new ID. A join there would reset the leg that the connection has under the old ID.
	if own := e.End[1-command.Leg].To; e.HasLeg(1-command.Leg) && own.Dst == to.Dst && own.Dport == to.Dport {
		return errors.New("the connection's other leg has this address and port")
	}
	if !e.hasFlow(int(e.Conn.Primary & 1)) {
		e.choosePort(server.pool(), f)
		return nil
	}
	if other := book.table.flows.find(to.Reverse()); other != noFlow && other.slot() != id.Slot && book.table.entries[other.slot()].IsLive() {
		return errors.New("another connection has these addresses and ports")
	}
	return nil
}

// choosePort reuses one of the connection's source addresses and ports for a joining leg, if the address is in the new
// server's pool. Otherwise it tells the data plane to allocate from that pool.
func (e *planeEntry) choosePort(pool []netip.Addr, f *conn.RawCommandFrame) {
	for _, source := range e.bankedSources() {
		if slices.Contains(pool, source.Addr()) {
			f.End.To.Src.Word = conn.WordsOf(source.Addr())
			f.End.To.Sport = conn.BigEndian(source.Port())
			return
		}
	}
	f.Pool = poolKey(pool)
}

// hopExpired is subtracted from the current time to mark a cached next hop as expired, in ms. The margin is needed because
// the data plane's coarse clock lags behind the daemon's.
const hopExpired = 1000

// sourceTowards returns the source address of a connection's packets to a server.
func (e *planeEntry) sourceTowards(s *Service, server Server) (netip.Addr, error) {
	clientAddr, _ := e.CallerAddrs()
	source := server.Source
	if SourceMode(e.Source) == SourceClient {
		source = clientAddr.Addr()
	}
	if !source.IsValid() || source.Is4() != server.Address.Is4() {
		return source, errors.New("the connection has no source address of the server's IP version")
	}
	if min(e.Mss, e.Conn.Client.Mss) > cmp.Or(s.MSS, defaultMSS) {
		return source, errors.New("the client's segments are too large for the routes to the servers")
	}
	return source, nil
}

// Replay sends recorded requests to a server that is joining a connection. data has at most conn.MaxRelease bytes, and starts
// at the given offset in the stream to that server.
func (d *Datapath) Replay(id conn.ID, attempt uint8, offset uint32, data []byte) error {
	segment := relay.Segment{Segment: conn.Segment{Seq: offset, Data: data}, Header: conn.Header{Ack: uint32(attempt)}}
	if err := d.inject(id, conn.OriginReplayed, conn.Client, segment); err != nil {
		return fmt.Errorf("replay the journal of connection %v: %w", id, err)
	}
	return nil
}

// Return reinjects a client's segment that was held back, so that the data plane forwards it now.
func (d *Datapath) Return(id conn.ID, s conn.Segment) error {
	if err := d.inject(id, conn.OriginReturned, conn.Client, relay.Segment{Segment: s}); err != nil {
		return fmt.Errorf("return held bytes of connection %v: %w", id, err)
	}
	return nil
}

// SetSettling sets whether the data plane holds the new data of all connections of a service that has a session.
func (d *Datapath) SetSettling(service uint16, on bool) {
	d.table.globals.Sessions[service&maxID].Settling = conn.Flag(on)
}

// QueuedSince returns when the first new client in a service's queue began to wait, or the zero time if no client waits.
func (d *Datapath) QueuedSince(service uint16) time.Time {
	if since := d.queues.oldest[service&maxID].Load(); since != nil {
		return *since
	}
	return time.Time{}
}

// DirectConnections returns the workers' direct connections to a server, keyed by the real client. It scans all established
// connections.
func (d *Datapath) DirectConnections(server uint16) map[netip.AddrPort]conn.ID {
	byClient := map[netip.AddrPort]conn.ID{}
	for slot := range d.table.marks.establishedSlots().all() {
		if !d.table.entries[slot].IsDirect() {
			continue
		}
		if e := d.table.entries[slot].read(); e.isEstablished() && e.Server[e.Conn.Primary&1] == server {
			client, _ := e.CallerAddrs()
			byClient[client] = conn.ID{Slot: slot, Generation: e.Generation}
		}
	}
	return byClient
}
