// Package queue implements the queue of clients that wait because of maxconn. It does no I/O and reads no clock.
//
// At a limit, the data plane drops a client's packet and gives the daemon a copy (proxy/dataplane/bpf/tc/queue.h). When there
// is room, the Queue makes an offer: it returns the first waiting packet to the data plane. Only the data plane enforces the
// limits, so a surplus offer is harmless: the packet comes back, and the client keeps its position.
//
// While no daemon runs, the client that retransmits first takes a free place. A reload keeps the order of the queue, but a
// crash or a takeover loses it.
//
// The data plane counts only established connections, so that forged SYNs cannot fill a limit (proxy/dataplane/bpf/tc/load.h).
package queue

import (
	"net/netip"
	"slices"
	"time"

	"sttcp/takeover/clock"
)

const (
	// offerTimeout is how long an offered place stays reserved for a client that does not complete its handshake. The SYN may be
	// forged.
	offerTimeout = 200 * time.Millisecond
	// creditPerSilence is the number of extra offers that each unanswered offer allows. In a flood of forged SYNs, the offers
	// thus grow exponentially until they reach a real client.
	creditPerSilence = 2
	// pause is how long offers stop after an offered packet hits the limit again. The end of a connection cuts the pause short.
	pause = 20 * time.Millisecond
)

// ClientTuple identifies a waiter by the addresses and ports of its packets.
type ClientTuple struct{ From, To netip.AddrPort }

// WantedServers lists the servers at which a waiter needs room. Each element is a server's ID + 1, or 0 if unused.
type WantedServers [2]uint16

// AnyServer is the WantedServers value of a waiter that takes the first free place.
var AnyServer WantedServers

// Waiter is a queued client, with the packet that hit a limit.
type Waiter struct {
	Client  ClientTuple
	Since   clock.Time
	Servers WantedServers
	// IsHalfOpen means that the limit was reached during the client's handshake. Such a client is served before all SYNs.
	IsHalfOpen bool

	Packet    []byte // begins with the IP header
	Payload   int    // number of bytes of Packet that follow the headers
	Interface uint32 // the interface on which the packet arrived
	Clamp     uint16 // the MSS that the host's firewall allows
}

// Limits holds the values of maxqueue and queue_timeout.
type Limits struct {
	Length  int
	Timeout time.Duration
}

// Verdict is what becomes of a waiter.
type Verdict uint8

// The values of Verdict.
const (
	Offer         Verdict = iota // its packet is passed to the data plane again
	RefuseFull                   // it is reset, because Limits.Length clients are ahead of it
	RefuseTimeout                // it is reset, because it has waited for Limits.Timeout
)

// Decision is a verdict that the caller must carry out.
type Decision struct {
	Waiter
	Verdict Verdict
}

// Queue is the queue of one service. The zero value is empty.
type Queue struct {
	line     []*entry // in the order in which they are served
	byClient map[ClientTuple]*entry

	credit      int // number of offers allowed beyond the available room
	pausedUntil time.Time
	length      int  // see Len
	isNeeded    bool // see IsNeeded
}

// entry is a waiter in the line.
type entry struct {
	Waiter
	offeredAt time.Time // zero: it has no offer
	hasLeft   bool
}

func (e *entry) hasOffer() bool { return !e.offeredAt.IsZero() }

// Add puts a waiter at the end of the queue. A client that is in the queue keeps its place.
func (q *Queue) Add(w Waiter) {
	p := q.byClient[w.Client]
	if p == nil {
		if q.byClient == nil {
			q.byClient = map[ClientTuple]*entry{}
		}
		p = &entry{Waiter: w}
		q.byClient[w.Client] = p
		q.line = append(q.line, p)
		return
	}
	if w.IsHalfOpen && !p.IsHalfOpen { // it answered its offer too late
		p.offeredAt = time.Time{}
	}
	if isPoorer := p.IsHalfOpen && (!w.IsHalfOpen || w.Payload < p.Payload); !isPoorer {
		w.Since = p.Since
		p.Waiter = w
	}
}

// Return is like Add, for an offered packet that hit a limit again.
func (q *Queue) Return(w Waiter, now time.Time) {
	q.Add(w)
	q.byClient[w.Client].offeredAt = time.Time{}
	q.pausedUntil = now.Add(pause)
}

// Forget removes a client whose connection has been established or has ended, and resumes paused offers. The client need not be
// in the queue.
func (q *Queue) Forget(client ClientTuple) {
	q.pausedUntil = time.Time{}
	if p := q.byClient[client]; p != nil {
		q.remove(p)
	}
}

func (q *Queue) remove(p *entry) {
	p.hasLeft = true
	delete(q.byClient, p.Client)
}

// Step returns the decisions that are due. room returns how many more established connections the given servers can accept.
// Call Step after the other methods, and every few milliseconds while the queue is needed.
func (q *Queue) Step(now time.Time, limits Limits, room func(WantedServers) int) (decisions []Decision) {
	q.removeSilent(now)
	q.tidy()
	if room(AnyServer) == 0 {
		q.credit = 0
	}
	promised := 0 // places reserved for waiters further ahead
	q.length = 0
	for _, p := range q.line {
		switch {
		case p.hasOffer():
			promised++
		case now.Sub(p.Since.Time) >= limits.Timeout:
			q.remove(p)
			decisions = append(decisions, Decision{p.Waiter, RefuseTimeout})
		case !now.Before(q.pausedUntil) && q.claim(room(p.Servers), promised):
			p.offeredAt = now
			promised++
			decisions = append(decisions, Decision{p.Waiter, Offer})
		case q.length >= limits.Length:
			q.remove(p)
			decisions = append(decisions, Decision{p.Waiter, RefuseFull})
		default:
			q.length++
			if needsTwo := !slices.Contains(p.Servers[:], 0); needsTwo { // reserve room, or later clients would take each single free place
				promised++
			}
		}
	}
	isAllPromised := promised > 0 && promised >= room(AnyServer) && q.credit == 0
	q.isNeeded = q.length > 0 || isAllPromised
	return decisions
}

// removeSilent removes the waiters that have not completed their handshake after an offer. A client that completes it later
// either finds room, or is queued again.
func (q *Queue) removeSilent(now time.Time) {
	for _, p := range q.line {
		if !p.hasLeft && p.hasOffer() && now.Sub(p.offeredAt) >= offerTimeout {
			q.remove(p)
			q.credit += creditPerSilence
		}
	}
}

// tidy compacts the line and moves the half-open waiters to the front.
func (q *Queue) tidy() {
	q.line = slices.DeleteFunc(q.line, func(p *entry) bool { return p.hasLeft })
	halfOpenFirst := func(a, b *entry) int {
		switch {
		case a.IsHalfOpen == b.IsHalfOpen:
			return 0
		case a.IsHalfOpen:
			return -1
		}
		return 1
	}
	if !slices.IsSortedFunc(q.line, halfOpenFirst) {
		slices.SortStableFunc(q.line, halfOpenFirst)
	}
}

// claim reports whether a waiter can be made an offer, spending credit if there is any.
func (q *Queue) claim(room, promised int) bool {
	if room > 0 && q.credit > 0 {
		q.credit--
		return true
	}
	return room > promised
}

// Len returns the number of waiters without an offer after the last Step.
func (q *Queue) Len() int { return q.length }

// IsNeeded reports whether a new client must join the queue after the last Step. Otherwise the caller may discard the queue.
func (q *Queue) IsNeeded() bool { return q.isNeeded }

// Waiters returns the waiters that have no pending offer, in queue order.
func (q *Queue) Waiters() (all []Waiter) {
	for _, p := range q.line {
		if !p.hasLeft && !p.hasOffer() {
			all = append(all, p.Waiter)
		}
	}
	return all
}

// Since returns when the first client in the queue began to wait, or the zero time if the queue is empty.
func (q *Queue) Since() time.Time {
	for _, p := range q.line {
		if !p.hasLeft {
			return p.Since.Time
		}
	}
	return time.Time{}
}
