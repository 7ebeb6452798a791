//go:build cgo

package model

import (
	"math/rand/v2"

	"sttcp/e2e/harness/lab/firewall"
)

// planFirewalls puts firewalls on the links of half of the schedules with a takeover.
func (s *schedule) planFirewalls() {
	if s.takeover.at == 0 || s.seed%2 != 0 {
		return
	}
	r := rand.New(rand.NewPCG(s.seed, 55))
	s.firewalled = oneOf[uint8](r, 7, uint8(r.IntN(8)))
}

// passesFirewall reports whether the firewall on an endpoint's link admits a packet. A rejected packet does not count as
// network loss, so it cannot excuse a failed client.
func (w *world) passesFirewall(p *packet, end uint8, direction int) bool {
	if w.firewalled&(1<<end) == 0 {
		return true
	}
	s := firewall.Segment{End: p.end(), Ack: p.ack, Window: p.window, Scale: p.wscale}
	s.SYN, s.ACK, s.RST = p.flags&flagSYN != 0, p.flags&flagACK != 0, p.flags&flagRST != 0
	return w.firewalls[end].Admit(s, direction)
}
