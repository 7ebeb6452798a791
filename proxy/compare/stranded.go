package compare

import (
	"time"

	"sttcp/proxy/conn"
)

// This file helps a stranded client: packets to it were lost, and the server that sent them has failed and cannot retransmit.
// See is_stranded in proxy/bpf/core/proof.h.

// keptEvery is how often the data plane learns that the daemon still has the bytes. It is less than any lag.limit.
const keptEvery = 50 * time.Millisecond

// rescue keeps the twin's bytes that the client lacks, so that the twin can go on and complete the proof.
type rescue struct {
	*Backlog
	kept   uint32    // the data plane knows that the daemon has the bytes before this number
	keptAt time.Time // when it was told so last
}

// hasEqualFrom reports whether no difference, masked or not, is known after the sequence number from. Otherwise the twin's
// bytes could not replace those that the client has lost. It also considers the last verdict, which the data plane may not
// have applied yet.
func (c *Conn) hasEqualFrom(from uint32) bool {
	hasVerdict := !c.offeredAt.IsZero()
	hasMasked := hasVerdict && c.offered.Floor != from && c.offered.Floor-from <= maxBacklog
	return !hasMasked && c.finding == noFinding
}

// noteStranded keeps the payload of a view for the client, and frees what the client has acknowledged.
func (c *Conn) noteStranded(v *conn.View) {
	if c.rescue != nil && (v.Epoch != c.view.Epoch || v.Reference != c.view.Reference) {
		c.endRescue()
	}
	isUnproven := v.Tainted || conn.Before(v.Same, v.Delivered)
	hasNextByte := v.ForStranded && v.Acked-v.Seq < uint32(len(v.Data))
	if c.rescue == nil && isUnproven && hasNextByte && v.Floor == v.Acked {
		c.rescue = &rescue{Backlog: NewBacklog(v.Acked)}
	}
	if c.rescue == nil {
		return
	}
	c.budget.Free += c.rescue.Len()
	c.rescue.Acked(v.Acked)
	if v.ForStranded && len(v.Data) <= c.budget.Free-c.rescue.Len() {
		c.rescue.Add(v.Seq, v.Data)
	}
	c.budget.Free -= c.rescue.Len()
}

func (c *Conn) endRescue() {
	if c.rescue != nil {
		c.budget.Free += c.rescue.Len()
		c.rescue = nil
	}
}

// continueRescue tells the data plane which bytes the daemon has, and sends the client the proven ones.
func (c *Conn) continueRescue(now time.Time, r *Result) {
	v, rescue := &c.view, c.rescue
	isOver := rescue.Len() == 0 || !conn.Before(v.Acked, v.Delivered) || rescue.IsAbandoned(now)
	if isOver || !v.Proving || !c.hasEqualFrom(v.Acked) {
		c.endRescue()
		return
	}
	r.Again = true
	if r.Verdict == nil && (rescue.kept != rescue.End() || now.Sub(rescue.keptAt) >= keptEvery) {
		rescue.kept = rescue.End()
		rescue.keptAt = now
		r.Verdict = &conn.Command{Kind: conn.CommandKept, Floor: rescue.kept, Leg: v.Reference, Epoch: v.Epoch}
	}
	if !v.Tainted && conn.Before(v.Acked, v.Same) {
		repairs, _ := rescue.Repair(now, earlier(v.Same, v.Delivered), v.Primary)
		r.Releases = append(r.Releases, repairs...)
	}
}
