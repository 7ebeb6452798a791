//go:build cgo

package model

// attacker sends packets with the connection's addresses and ports, but with guessed numbers, which are often
// close. If an endpoint would not accept a packet, it must not change the data plane's state.
type attacker struct {
	plane *plane
	next  timer
	left  int
}

func (a *attacker) start(p *plane) {
	a.plane, a.left = p, p.world.attacks
	a.next.run = a.attack
	if a.left > 0 {
		p.world.set(&a.next, p.world.random.Int64N(2000))
	}
}

func (a *attacker) attack() {
	w := a.plane.world
	if a.left--; a.left > 0 {
		w.set(&a.next, w.random.Int64N(1000))
	}
	from := uint8(w.random.IntN(3))
	p := packet{from: from, to: gatewayEnd, forged: true, flags: flagACK, window: uint16(w.random.Uint32())}
	switch w.random.IntN(5) {
	case 0:
		p.flags = flagRST
	case 3:
		p.flags = flagSYN
		if from != clientEnd {
			p.flags |= flagACK
		}
	case 1:
		p.flags |= flagFIN
	case 2:
		p.data, p.length = []byte("evil"), 4
	}
	if w.random.IntN(3) == 0 || !a.guess(&p) {
		p.seq, p.ack = w.random.Uint32(), w.random.Uint32()
	}
	a.plane.packet(&p)
}

// guess gives a forged packet sequence and ACK numbers that are nearly right, but that the receiver would reject. It returns
// false if the connection is not open.
func (a *attacker) guess(p *packet) bool {
	w, c := a.plane.world, &a.plane.conn
	if !phaseOf(c).IsOpen() || w.client.state != open {
		return false
	}
	// The numbers that the receiver expects, in the client's sequence space.
	var receiver *tcp
	var delta, skew uint32
	seq, ack := w.client.nxt, w.client.rcv()
	if p.from == clientEnd {
		receiver = w.servers[w.random.IntN(2)].tcp
	} else {
		receiver = w.client.tcp
		seq, ack = ack, seq
		delta, skew = uint32(c.leg[p.from].from_server.after), uint32(c.leg[p.from].to_server.after)
		if isJoining(c) && uint8(c.join.leg) == p.from {
			delta, skew = seq-uint32(c.join.rcv_nxt), uint32(c.join.snd_nxt)-ack
		}
	}
	if receiver.state != open {
		return false
	}
	beyond := receiver.maxWindow + uint32(receiver.capacity) + 1_000_000
	wrong := w.random.IntN(4)
	if p.flags&flagRST != 0 {
		wrong %= 2 // the receiver ignores the ACK number
	} else if p.flags&flagSYN != 0 {
		wrong = 2 + wrong%2 // the receiver only sends an ACK, whatever the sequence number
	}
	switch wrong {
	case 0:
		seq += beyond + w.random.Uint32N(1<<20) // beyond the window
	case 1:
		seq -= beyond + w.random.Uint32N(1<<20) // old
	case 2:
		ack += beyond + w.random.Uint32N(1<<20) // data that were never sent
	case 3:
		ack -= beyond + w.random.Uint32N(1<<20)
	}
	p.seq, p.ack = seq-delta, ack+skew
	return true
}
