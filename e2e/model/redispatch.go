//go:build cgo

package model

import (
	"math/rand/v2"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

// newRedispatchSchedule returns a schedule in which both servers of a new connection have failed, but a further server works. The
// model has two hosts for servers, so each further server takes the place of the server that it replaces.
func newRedispatchSchedule(seed uint64) schedule {
	r := rand.New(rand.NewPCG(seed, 106))
	s := schedule{seed: seed, connections: 1, primary: uint8(r.IntN(2)), legs: 3, boundary: configs.BoundaryNone, hold: defaultHold}
	s.planEndpoints(r)
	s.timestamps[leg1], s.sack[leg1] = s.timestamps[leg0], s.sack[leg0]
	s.exchanges = []exchange{{request: 20, response: 20, parts: 1}}
	if hasOneLeg := r.IntN(2) == 0; hasOneLeg {
		s.legs, s.spare = 1<<s.primary, true
	}
	for l := range s.faults {
		s.faults[l] = fault{oneOf(r, refuses, cutOff), 0, forever}
	}
	for range r.IntN(3) {
		s.further = append(s.further, oneOf(r, refuses, cutOff))
	}
	s.further = append(s.further, healthy)
	return s
}

// offerFurtherServer gives a further server to a leg that needs one, like offer_further_server in redispatch.h.
func (p *plane) offerFurtherServer() {
	w, s := p.world, &p.step
	l := replaceableLeg(&p.conn, s)
	s.choice.has_further_server = flag(l != nobody && len(w.further) > 0)
	if s.choice.has_further_server == 0 {
		return
	}
	w.faults[l], w.further = fault{w.further[0], 0, forever}, w.further[1:]
	w.servers[l] = newServer(w, l)
	w.keeper.failed[l], w.keeper.modes[l] = 0, conn.ServerUp
	s.policy.not_up &^= 1 << l
	w.logf("%7d s%d is replaced by a server that is %v", w.now, l, w.faults[l].kind)
}
