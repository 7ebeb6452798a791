package datapath

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cilium/ebpf"

	"sttcp/proxy/types/conn"
)

// connIndex summarizes the connection table, so that queries need not scan it. The data plane marks each slot that it touches,
// and refresh reads only the marked slots and the busy slots. Each slot is in one of three conditions:
//
//   - busy: a timeout may expire, because an endpoint waits or lags. Each query reads the entry.
//   - resting: the connection is established and idle. The index counts such connections by class and does not read their
//     entries. The worker's direct connections are not counted.
//   - free: neither of these.
type connIndex struct {
	table     *connTable
	schedule  *commandSchedule
	recounter *ebpf.Program // see recount

	mu        *sync.Mutex // shared with the schedule
	busy      slotSet
	busyWords slotSet // the words of busy that are not 0
	groups    map[idleConnClass]*idleClassCount
	numbered  map[uint32]*idleClassCount // the same groups by their numbers
	lastGroup uint32                     // the number of the newest group
	groupOf   []uint32                   // by slot: the number of its group; 0 unless it is resting
}

// idleConnClass is what all resting connections of a group have in common.
type idleConnClass struct {
	serviceShard                     conn.ServiceShard
	primary                          uint8
	isClosing, isDetached            bool
	differs, uncompared, unconfirmed bool
	isExposed, hasAgreed             bool
	legs                             [2]idleLegClass
}

type idleLegClass struct {
	server    uint16
	address   [4]uint32
	state     conn.LegState
	close     conn.LegClose
	lost      conn.LostReason
	isBehind  bool // the server has sent less than the client has
	isSuspect bool
	isSilent  bool
}

// idleClassCount counts the resting connections of a class.
type idleClassCount struct {
	class  idleConnClass
	count  int
	number uint32
}

func newConnIndex(t *connTable, s *commandSchedule, recounter *ebpf.Program) *connIndex {
	words := len(t.bitmaps.bits)
	return &connIndex{
		table: t, schedule: s, recounter: recounter, mu: s.mu, busy: make(slotSet, words), busyWords: make(slotSet, wordsFor(uint32(words))),
		groups: map[idleConnClass]*idleClassCount{}, numbered: map[uint32]*idleClassCount{}, groupOf: outsideHeap[uint32](len(t.entries)),
	}
}

// join adds a slot to the count of a class.
func (ci *connIndex) join(slot uint32, c idleConnClass) {
	g := ci.groups[c]
	if g == nil {
		for ci.lastGroup == 0 || ci.numbered[ci.lastGroup] != nil {
			ci.lastGroup++
		}
		g = &idleClassCount{class: c, number: ci.lastGroup}
		ci.groups[c], ci.numbered[g.number] = g, g
	}
	g.count++
	ci.groupOf[slot] = g.number
}

// leave removes a slot from the count of its class, if it has one.
func (ci *connIndex) leave(slot uint32) {
	g := ci.numbered[ci.groupOf[slot]]
	if g == nil {
		return
	}
	ci.groupOf[slot] = 0
	if g.count--; g.count == 0 {
		delete(ci.groups, g.class)
		delete(ci.numbered, g.number)
	}
}

// resting returns the number of resting connections in the given service shards.
func (ci *connIndex) resting(serviceShards []conn.ServiceShard) (n int) {
	for _, g := range ci.groups {
		if slices.Contains(serviceShards, g.class.serviceShard) {
			n += g.count
		}
	}
	return n
}

// refresh brings the index up to date and calls visit with a copy of each busy entry. visit may be nil. It runs with the index locked and
// must not keep the copy.
func (ci *connIndex) refresh(visit func(slot uint32, e *tableEntry, now int64)) {
	ci.mu.Lock()
	defer ci.mu.Unlock()
	ci.refreshLocked(visit)
}

func (ci *connIndex) refreshLocked(visit func(slot uint32, e *tableEntry, now int64)) {
	now := planeClock()
	var e tableEntry
	var reencryptorsHaveChanged bool
	for i := range ci.table.bitmaps.markedWords(func(s *planeSummary) *uint64 { return &s.Touched }, ci.busyWords) {
		word := ci.busy[i]
		if touched := &ci.table.bitmaps.bits[i].Touched; atomic.LoadUint64(touched) != 0 {
			slots := atomic.SwapUint64(touched, 0) // first, so that a packet after the next read sets the bit again
			if recount(ci.recounter, i, slots) != nil {
				ci.table.bitmaps.touchInWord(uint32(i*wordSlots), slots) // the next refresh tries again
			}
			word |= slots
		}
		for slot := range slotsIn(i, word) {
			e = ci.table.entries[slot].read()
			ci.classify(slot, &e, now)
			if ci.table.silentDirect.update(slot, &e) {
				reencryptorsHaveChanged = true
			}
			if visit != nil && ci.busy.has(slot) {
				visit(slot, &e, now)
			}
		}
		ci.busyWords.remove(uint32(i))
		if ci.busy[i] != 0 {
			ci.busyWords.add(uint32(i))
		}
	}
	if reencryptorsHaveChanged { // see isSilent
		ci.table.bitmaps.touchEstablished()
	}
}

// classify records the condition of a slot. The caller has locked the index.
func (ci *connIndex) classify(slot uint32, e *tableEntry, now int64) {
	ci.leave(slot)
	ci.busy.remove(slot)
	ci.table.bitmaps.setEstablished(slot, e.isEstablished())
	ci.schedule.setTimer(slot, e, now)
	switch {
	case ci.isBusy(e, now):
		ci.busy.add(slot)
	case e.isEstablished() && !e.IsDirect():
		ci.join(slot, ci.table.classOf(e))
	}
}

// isBusy reports whether a connection is opening, is waiting for something, or has closed while a stateful server may be missing data (see
// Missed).
func (ci *connIndex) isBusy(e *tableEntry, now int64) bool {
	switch {
	case e.IsHalfOpen():
		return conn.Elapsed(now, e.SeenAt) <= halfOpenFor
	case e.Conn.Phase == conn.PhaseRecovering:
		return e.Conn.Waits != 0
	case !ci.table.isCurrent(e):
		return false
	case e.isEstablished():
		return e.hasWait() || e.AwaitsVerdict()
	case e.isSlow(now):
		return true
	}
	return e.Stateful != 0 && e.Conn.Phase != conn.PhaseNew && (e.mayHaveMissed(0, now) || e.mayHaveMissed(1, now))
}

// hasWait reports whether anything is outstanding on an established connection: a server's acknowledgement, a lagging
// server's bytes for the comparison, or a response that the data plane holds back.
func (e *tableEntry) hasWait() bool {
	c := &e.Conn
	for l := range c.Leg {
		leg := &c.Leg[l]
		if e.HasLeg(l) && (conn.Before(leg.RcvNxt, c.Client.SndNxt) || leg.Lag != conn.LagNone) {
			return true
		}
	}
	holdsResponse := conn.Before(c.Sent.End, c.Leg[c.Primary&1].DataEnd)
	canProve := e.HasLeg(0) && e.HasLeg(1) && !e.Differs() && c.Proof.IsDoubted == 0
	return c.Waits != 0 || holdsResponse || canProve && e.IsExposed()
}

func (t *connTable) classOf(e *tableEntry) idleConnClass {
	c := &e.Conn
	out := idleConnClass{
		serviceShard: e.Part(), primary: c.Primary, isClosing: e.IsClosing(), isDetached: c.IsDetached(),
		differs: e.Differs(), uncompared: e.IsUncompared(), unconfirmed: c.Proof.IsDoubted != 0,
		isExposed: e.IsExposed(), hasAgreed: e.HasAgreed(),
	}
	for l := range out.legs {
		if e.Conn.Leg[l].State == conn.LegNone {
			continue
		}
		out.legs[l] = idleLegClass{
			server: e.Server[l], address: e.End[l].To.Dst.Word, state: e.Conn.Leg[l].State, close: c.Leg[l].Close,
			isBehind: conn.Before(c.Leg[l].SndNxt, c.Sent.End), isSuspect: t.isSuspect(e, l), isSilent: t.isSilent(e, l),
		}
		if !e.HasLeg(l) {
			out.legs[l].lost = e.Reported[l]
		}
	}
	return out
}

// describe returns the connection that represents a class in CountByClass.
func (c idleConnClass) describe() conn.Conn {
	const responseEnd = 1
	out := conn.Conn{
		Service: c.serviceShard.Service(), Shard: c.serviceShard.Shard(), IsDetached: c.isDetached,
		State: conn.StateOpen, Differs: c.differs, Unconfirmed: c.unconfirmed && !c.differs, ResponseEnd: responseEnd,
		Uncompared: c.uncompared, IsExposed: c.isExposed, HasAgreed: c.hasAgreed,
	}
	if c.isClosing {
		out.State = conn.StateClosing
	}
	for l, of := range c.legs {
		if of.state == conn.LegNone {
			continue
		}
		if l == int(c.primary) {
			out.Primary = len(out.Legs)
		}
		leg := conn.Leg{
			Server: of.server, Addr: netip.AddrPortFrom(conn.AddrOf(of.address), 0), Up: of.state >= conn.LegSynSent, Lost: of.lost,
			Ended: of.close != conn.CloseNone, Closed: of.close == conn.CloseFin, Sent: responseEnd, IsSuspect: of.isSuspect,
			IsSilent: of.isSilent,
		}
		if of.isBehind {
			leg.Sent--
		}
		out.Legs = append(out.Legs, leg)
	}
	return out
}

// refreshedEstablishedSlots is like establishedSlots, but first corrects bits that are wrong because an earlier refresh raced with the data
// plane; see setEstablished.
func (ci *connIndex) refreshedEstablishedSlots() slotSet {
	ci.refresh(nil)
	return ci.table.bitmaps.establishedSlots()
}

// liveSlots returns the slots whose connections are established or opening.
func (ci *connIndex) liveSlots() slotSet {
	var opening []uint32
	ci.refresh(func(slot uint32, e *tableEntry, _ int64) {
		if e.IsLive() {
			opening = append(opening, slot)
		}
	})
	live := ci.table.bitmaps.establishedSlots()
	for _, slot := range opening {
		live.add(slot)
	}
	return live
}

// recount updates the data plane's counts for some slots of word i of the bitmaps, whose entries the daemon may have written.
func recount(program *ebpf.Program, i int, slots uint64) error {
	if program == nil {
		return nil // a table without a kernel, in tests
	}
	if _, err := program.Run(&ebpf.RunOptions{Context: [2]uint64{uint64(i), slots}}); err != nil {
		return fmt.Errorf("count connections: %w", err)
	}
	return nil
}
