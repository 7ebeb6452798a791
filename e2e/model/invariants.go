//go:build cgo

package model

import "sttcp/proxy/types/conn"

// checkInvariants checks the order of sequence numbers that proxy/dataplane/bpf/core/conn.h states for an open connection.
func (p *plane) checkInvariants() {
	c, proof := &p.conn, &p.conn.proof
	if !phaseOf(c).IsOpen() {
		return
	}
	wantOrder := func(invariant string, lower, higher u32) {
		if conn.Before(uint32(higher), uint32(lower)) {
			p.world.violated("invariant %s: %d > %d", invariant, lower, higher)
		}
	}
	wantOrder("client.edge <= max_edge", c.client.edge, c.client.max_edge)
	wantOrder("sent.edge <= max_edge", c.sent.edge, c.sent.max_edge)
	wantOrder("sent.ack <= client.snd_nxt", c.sent.ack, c.client.snd_nxt)
	for l := range c.leg {
		if leg := &c.leg[l]; conn.LegState(leg.state) == conn.LegEstablished {
			wantOrder("leg.data_end <= snd_nxt", leg.data_end, leg.snd_nxt)
			wantOrder("leg.rcv_nxt <= client.snd_nxt", leg.rcv_nxt, c.client.snd_nxt)
			wantOrder("leg.rcv_nxt <= rcv_edge", leg.rcv_nxt, leg.rcv_edge)
		}
	}
	if !hasLeg(c, leg0) || !hasLeg(c, leg1) || conn.ProofState(proof.state) != conn.ProofEqual {
		return
	}
	wantOrder("equal_to <= digested_to", proof.equal_to, proof.digested_to)
	for _, stream := range proof.stream {
		wantOrder("equal_to <= contiguous_end", proof.equal_to, stream.contiguous_end)
	}
	if proof.equal_to == proof.digested_to && proof.balance != 0 {
		p.world.violated("invariant: no byte is digested, but the balance is not 0")
	}
}
