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

// index summarizes the connection table, so that queries need not scan it. The data plane marks each slot that it touches,
// and refresh reads only the marked slots and the busy slots. Each slot is in one of three conditions:
//
//   - busy: a timeout may expire, because an endpoint waits or lags. Each query reads the entry.
//   - resting: the connection is established and idle. The index counts such connections by class, and does not read their
//     entries. The worker's direct connections are not counted.
//   - free: neither of these.
type index struct {
	table     *table
	schedule  *schedule
	recounter *ebpf.Program // see recount

	mu        *sync.Mutex // that of the schedule
	busy      slotSet
	busyWords slotSet // the words of busy that are not 0
	groups    map[class]*group
	numbered  map[uint32]*group // the same groups by their numbers
	lastGroup uint32            // the number of the newest group
	groupOf   []uint32          // by slot: the number of its group; 0 unless it is resting
}

// class is what all resting connections of a group have in common.
type class struct {
	part                             conn.Part
	primary                          uint8
	isClosing, isDetached            bool
	differs, uncompared, unconfirmed bool
	isExposed, hasAgreed             bool
	legs                             [2]legClass
}

type legClass struct {
	server    uint16
	address   [4]uint32
	state     conn.LegState
	close     conn.LegClose
	lost      conn.LostReason
	isBehind  bool // the server has sent less than the client has
	isUnheard bool
	isSilent  bool
}

// group counts the resting connections of a class.
type group struct {
	class  class
	count  int
	number uint32
}

func newIndex(t *table, s *schedule, recounter *ebpf.Program) *index {
	words := len(t.marks.bits)
	return &index{
		table: t, schedule: s, recounter: recounter, mu: s.mu, busy: make(slotSet, words), busyWords: make(slotSet, wordsFor(uint32(words))),
		groups: map[class]*group{}, numbered: map[uint32]*group{}, groupOf: outsideHeap[uint32](len(t.entries)),
	}
}

// join adds a slot to the count of a class.
func (x *index) join(slot uint32, c class) {
	g := x.groups[c]
	if g == nil {
		for x.lastGroup == 0 || x.numbered[x.lastGroup] != nil {
			x.lastGroup++
		}
		g = &group{class: c, number: x.lastGroup}
		x.groups[c], x.numbered[g.number] = g, g
	}
	g.count++
	x.groupOf[slot] = g.number
}

// leave removes a slot from the count of its class, if it has one.
func (x *index) leave(slot uint32) {
	g := x.numbered[x.groupOf[slot]]
	if g == nil {
		return
	}
	x.groupOf[slot] = 0
	if g.count--; g.count == 0 {
		delete(x.groups, g.class)
		delete(x.numbered, g.number)
	}
}

// resting returns the number of resting connections of some parts.
func (x *index) resting(parts []conn.Part) (n int) {
	for _, g := range x.groups {
		if slices.Contains(parts, g.class.part) {
			n += g.count
		}
	}
	return n
}

// refresh brings the index up to date, and calls visit with a copy of each busy entry. visit may be nil. It runs with the
// index locked, and must not keep the copy.
func (x *index) refresh(visit func(slot uint32, e *planeEntry, now int64)) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.refreshLocked(visit)
}

func (x *index) refreshLocked(visit func(slot uint32, e *planeEntry, now int64)) {
	now := planeClock()
	var e planeEntry
	var standInsHaveChanged bool
	for i := range x.table.marks.markedWords(func(s *planeSummary) *uint64 { return &s.Touched }, x.busyWords) {
		word := x.busy[i]
		if touched := &x.table.marks.bits[i].Touched; atomic.LoadUint64(touched) != 0 {
			slots := atomic.SwapUint64(touched, 0) // first, so that a packet after the next read sets the bit again
			if recount(x.recounter, i, slots) != nil {
				x.table.marks.touchInWord(uint32(i*wordSlots), slots) // the next refresh tries again
			}
			word |= slots
		}
		for slot := range slotsIn(i, word) {
			e = x.table.entries[slot].read()
			x.classify(slot, &e, now)
			if x.table.silentDirect.update(slot, &e) {
				standInsHaveChanged = true
			}
			if visit != nil && x.busy.has(slot) {
				visit(slot, &e, now)
			}
		}
		x.busyWords.remove(uint32(i))
		if x.busy[i] != 0 {
			x.busyWords.add(uint32(i))
		}
	}
	if standInsHaveChanged { // see isSilent
		x.table.marks.touchEstablished()
	}
}

// classify records the condition of a slot. The caller has locked the index.
func (x *index) classify(slot uint32, e *planeEntry, now int64) {
	x.leave(slot)
	x.busy.remove(slot)
	x.table.marks.setEstablished(slot, e.isEstablished())
	x.schedule.setTimer(slot, e, now)
	switch {
	case x.isBusy(e, now):
		x.busy.add(slot)
	case e.isEstablished() && !e.IsDirect():
		x.join(slot, x.table.classOf(e))
	}
}

// isBusy reports whether a connection is opening, is waiting for something, or has closed while a stateful server may lack
// data (see Missed).
func (x *index) isBusy(e *planeEntry, now int64) bool {
	switch {
	case e.IsHalfOpen():
		return conn.Elapsed(now, e.SeenAt) <= halfOpenFor
	case e.Conn.Phase == conn.PhaseRecovering:
		return e.Conn.Waits != 0
	case !x.table.isCurrent(e):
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
func (e *planeEntry) hasWait() bool {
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

func (t *table) classOf(e *planeEntry) class {
	c := &e.Conn
	out := class{
		part: e.Part(), primary: c.Primary, isClosing: e.IsClosing(), isDetached: c.IsDetached(),
		differs: e.Differs(), uncompared: e.IsUncompared(), unconfirmed: c.Proof.IsDoubted != 0,
		isExposed: e.IsExposed(), hasAgreed: e.HasAgreed(),
	}
	for l := range out.legs {
		if e.Conn.Leg[l].State == conn.LegNone {
			continue
		}
		out.legs[l] = legClass{
			server: e.Server[l], address: e.End[l].To.Dst.Word, state: e.Conn.Leg[l].State, close: c.Leg[l].Close,
			isBehind: conn.Before(c.Leg[l].SndNxt, c.Sent.End), isUnheard: t.isUnheard(e, l), isSilent: t.isSilent(e, l),
		}
		if !e.HasLeg(l) {
			out.legs[l].lost = e.Reported[l]
		}
	}
	return out
}

// describe returns the connection that stands for a class in Census.
func (c class) describe() conn.Conn {
	const responseEnd = 1
	out := conn.Conn{
		Service: c.part.Service(), Shard: c.part.Shard(), IsDetached: c.isDetached,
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
			Ended: of.close != conn.CloseNone, Closed: of.close == conn.CloseFin, Sent: responseEnd, Unheard: of.isUnheard,
			IsSilent: of.isSilent,
		}
		if of.isBehind {
			leg.Sent--
		}
		out.Legs = append(out.Legs, leg)
	}
	return out
}

// refreshedEstablishedSlots is like establishedSlots, but first corrects bits that are wrong because an earlier refresh raced
// with the data plane, see setEstablished.
func (x *index) refreshedEstablishedSlots() slotSet {
	x.refresh(nil)
	return x.table.marks.establishedSlots()
}

// liveSlots returns the slots whose connections are established or opening.
func (x *index) liveSlots() slotSet {
	var opening []uint32
	x.refresh(func(slot uint32, e *planeEntry, _ int64) {
		if e.IsLive() {
			opening = append(opening, slot)
		}
	})
	live := x.table.marks.establishedSlots()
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
