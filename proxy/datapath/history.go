package datapath

import (
	"net/netip"
	"sync/atomic"
	"time"

	"sttcp/proxy/conn"
	"sttcp/takeover/replica"
)

// history records when a service's servers last responded differently, and when masked text last shifted a leg's sequence
// numbers. It is replicated, because after a takeover it decides whether the backups can be trusted (recover_proof in
// proof.h). The times are in milliseconds; 0 means never.
type history struct{ differed, shifted uint32 }

// historyEvery is the shortest time between two records of a service that goes on showing differences.
const historyEvery = time.Second

// address returns one address and port of a service, by which other gateways know it.
func (s *Service) address() netip.AddrPort {
	return netip.AddrPortFrom(s.Destinations[0], s.ports()[0].First)
}

// addHistories adds the histories of the services that this gateway serves to a batch. Unless all is set, it adds only those
// that have changed since they were last sent.
func (r *Replication) addHistories(b *batch, all bool) {
	d := r.d
	d.services.mu.Lock()
	defer d.services.mu.Unlock()
	isNews := func(at, told uint32) bool { return at != told && (told == 0 || conn.Elapsed(at, told) >= historyEvery) }
	for id := range d.services.byID {
		c := &d.table.globals.Comparison[id]
		told := r.told[id]
		h := history{atomic.LoadUint32(&c.DifferedAt), atomic.LoadUint32(&c.ShiftedAt)}
		isDue := all && h != history{} || isNews(h.differed, told.differed) || isNews(h.shifted, told.shifted)
		if !isDue {
			continue
		}
		s := d.services.byID[id]
		if !d.table.servesAny(&s) {
			continue
		}
		if len(s.Destinations) > 0 {
			now := monotonic()
			b.add(&replica.Batch{Histories: []*replica.History{{
				Service: replica.NewEndpoint(s.address()), DifferedAge: ageOf(now, h.differed), ShiftedAge: ageOf(now, h.shifted),
			}}})
		}
		if !all {
			r.told[id] = h
		}
	}
}

// ageOf returns the milliseconds since a time, at least 1, or 0 if the time is 0.
func ageOf(now, at uint32) uint32 {
	if at == 0 {
		return 0
	}
	return max(1, uint32(conn.Elapsed(now, at).Milliseconds()))
}

func (r *Replication) applyHistory(record *replica.History, now uint32) {
	d := r.d
	d.services.mu.Lock()
	defer d.services.mu.Unlock()
	s, ok := d.services.at(record.Service.AddrPort())
	if !ok {
		return
	}
	told := r.told[s.ID]
	keepLatest := func(at, told *uint32, age uint32) {
		if own := atomic.LoadUint32(at); age != 0 && (own == 0 || age < ageOf(now, own)) {
			*told = (now - age) | 1 // do not send it back to the other gateways
			atomic.StoreUint32(at, *told)
		}
	}
	keepLatest(&d.table.globals.Comparison[s.ID].DifferedAt, &told.differed, record.DifferedAge)
	keepLatest(&d.table.globals.Comparison[s.ID].ShiftedAt, &told.shifted, record.ShiftedAge)
	r.told[s.ID] = told
}
