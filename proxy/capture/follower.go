package capture

import (
	"net/netip"

	"sttcp/proxy/conn"
	"sttcp/proxy/datapath"
	"sttcp/proxy/panics"
)

// maxConns is the number of connections that a capture follows at a time.
const maxConns = 64

// Table is the data plane's connection table, as far as it concerns a capture.
type Table struct {
	// Find returns the connection that has a leg between two addresses, or false if the capture must ignore it.
	Find     func(source, server netip.AddrPort) (datapath.Wiring, bool)
	ServerOf func(conn.Leg) string // returns the name of a leg's server
}

// follower turns the segments of legs into records. It does no I/O and reads no clock.
type follower struct {
	table   Table
	conns   map[path]*followed // each one by both its legs
	lastID  uint64
	records []Record // since the last call of flush
}

func newFollower(table Table) *follower { return &follower{table: table, conns: map[path]*followed{}} }

func (f *follower) record(r Record) { f.records = append(f.records, r) }

// flush returns the new records.
func (f *follower) flush() (records []Record) {
	records = f.records
	f.records = nil
	return records
}

func (f *follower) isFull() bool { return len(f.conns) >= 2*maxConns }

// handlePacket handles the next IP packet. After an error, the follower must not be used.
func (f *follower) handlePacket(packet []byte, isToServer bool) (err error) {
	defer panics.Contain(func() { err = panics.ErrContained })
	if s, ok := parse(packet, isToServer); ok {
		f.handle(&s)
	}
	return nil
}

// handle handles the next segment. It does not keep s.data.
func (f *follower) handle(s *segment) {
	c := f.conns[s.path]
	if c != nil && s.has(flagSYN) { // another connection, or a joining leg, may have the addresses now
		if now, ok := f.table.Find(s.source, s.server); !ok || !c.isSameAs(now) || now.HasJoined {
			c.abandon()
			c = nil
		}
	}
	if c == nil {
		c = f.add(s)
	}
	switch {
	case c == nil:
	case s.path == c.legs[0].path:
		c.handle(0, s)
	default:
		c.handle(1, s)
	}
}

// add returns a new conn for a segment, or nil if the capture does not follow its connection.
func (f *follower) add(s *segment) *followed {
	isSynAck := s.has(flagSYN) && !s.isToServer
	if f.isFull() || !isSynAck && len(s.data) == 0 {
		return nil
	}
	wiring, ok := f.table.Find(s.source, s.server)
	// The table is ahead of the packets, so a short connection may have ended there already.
	if !ok || !isSynAck && !canBeginLate(wiring) {
		return nil
	}
	f.lastID++
	c := &followed{of: f, wiring: wiring, id: f.lastID}
	for l, leg := range wiring.Legs {
		c.legs[l].path = path{leg.Source, leg.Addr}
		if former := f.conns[c.legs[l].path]; former != nil {
			former.abandon()
		}
		f.conns[c.legs[l].path] = c
	}
	return c
}

func canBeginLate(w datapath.Wiring) bool {
	return w.State == conn.StateOpen && w.Legs[0].Up && w.Legs[1].Up
}

// sweep makes room when maxConns is reached, by dropping the connections that have been idle since the last sweep.
func (f *follower) sweep() {
	if f.isFull() {
		for _, c := range f.conns {
			if !c.isActive {
				c.close()
			}
		}
	}
	for _, c := range f.conns {
		c.isActive = false
	}
}

// missPackets handles the loss of packets, which may have belonged to any connection.
func (f *follower) missPackets() {
	for _, c := range f.conns {
		c.abandon()
	}
}
