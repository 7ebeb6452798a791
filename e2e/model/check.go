//go:build cgo

package model

// check checks the rules P1 to P5 (docs/ARCHITECTURE.md) after a step that has handled the packet got.
func (p *plane) check(got *packet, before *numbers) {
	s := &p.step
	for l := range uint8(2) {
		if s.send&(1<<l) != 0 {
			p.checkToServer(l, p.output(int(l)))
			p.checkFreeze(p.output(int(l)))
		}
	}
	if s.send&(1<<clientEnd) != 0 {
		p.checkToClient(p.output(clientEnd), before)
		if p.world.stateful {
			p.checkStateful(p.output(clientEnd), got.from)
		}
	}
	waits := before.legEnded != [2]uint8{} // the plane handles a server's FIN at the next packet, even at a forged one
	if got.forged && before.state == connOpen && !waits {
		if now := p.numbers(); now != *before {
			p.world.logf("%+v\n%+v", *before, now)
			p.world.violated("P5: a forged packet changed the connection")
		}
	}
	// Without a fault, no leg may be lost, also not by late packets after the end. Except: a client that has aborted
	// does not repeat its SYN.
	if w := p.world; s.lost != 0 && (w.ending != clientAborts || !w.client.orphan) && w.faults == [2]fault{} && w.loss == 0 && w.away == [3]span{} && w.second == nil && w.differ == alike {
		w.violated("the plane drops a leg (%b), although both servers work", s.lost)
	}
	if w := p.world; w.client.tcp.missed > 2 && before.state == connOpen && w.away[leg0].has(w.now) && w.faults == [2]fault{} && w.loss == 0 && w.second == nil {
		w.violated("the plane does not answer keep-alives while the servers are away")
	}
	for l := range p.lostLeg {
		if before.up[l] != 0 && p.conn.leg[l].up == 0 {
			p.lostLeg[l] = p.lostLeg[l] || !p.world.client.orphan
			p.noteAstray(l)
		}
	}
}

// noteAstray records that a gateway has dropped a server whose reply may have gone to the other gateway.
func (p *plane) noteAstray(l int) {
	w := p.world
	asked, moved := int64(uint32(p.conn.leg[l].probed_at)-w.clocks[clientEnd]), w.takeover.routes[l]
	if w.second != nil && (p == w.second && (p.conn.leg[l].probed_at == 0 || asked <= moved+challengeEvery) || // Linux sends at most one challenge ACK in this time
		p != w.second && w.now >= moved) {
		w.astray = true
	}
}

// holds reports whether a server's kernel still has the connection.
func (p *plane) holds(l uint8) bool {
	v := p.world.servers[l]
	return !v.lost && !v.reopened() && v.tcp.state != closed && v.in.first == uint32(p.conn.iss)+1
}

// checkToServer checks P2: the plane must not acknowledge data that a server has not sent. Data that the
// client has not sent are detected by the receiving server.
func (p *plane) checkToServer(l uint8, s *segment) {
	if !p.holds(l) || s.flags&flagRST != 0 || s.flags&flagACK == 0 || p.step.twice&(1<<l) != 0 { // see request_numbers()
		return
	}
	t := p.world.servers[l].tcp
	if t.state == synReceived { // the server may have restarted
		return
	}
	if before(t.nxt, s.ack) {
		p.world.violated("P2: s%d has sent %d, and gets an ACK of %d", l, t.nxt-t.iss, s.ack-t.iss)
	}
	for i := range int(s.sacks) {
		if before(t.nxt, s.sack[2*i+1]) {
			p.world.violated("P2: s%d has sent %d, and gets a SACK of %d", l, t.nxt-t.iss, s.sack[2*i+1]-t.iss)
		}
	}
}

// checkToClient checks P1: the kernel of each living leg has the acknowledged data. Each leg must also have
// offered the announced window. For a RST it checks P4: no server could continue the connection.
func (p *plane) checkToClient(s *segment, was *numbers) {
	w := p.world
	if s.flags&flagRST != 0 {
		p.checkReset(was)
		return
	}
	if s.options&optTimestamps != 0 && w.reorder+w.double == 0 {
		if p.stamped && before(s.tsval, p.clock) {
			w.violated("clock: a timestamp of %d follows one of %d", s.tsval, p.clock)
		}
		p.clock, p.stamped = s.tsval, true
	}
	for l := range uint8(2) {
		if p.conn.leg[l].up == 0 || !p.holds(l) {
			continue
		}
		t := w.servers[l].tcp
		if before(t.rcv(), s.ack) {
			w.violated("P1: the client gets an ACK of %d, s%d has %d", s.ack-w.client.iss, l, t.rcv()-w.client.iss)
		}
		for i := range int(s.sacks) {
			b := block{s.sack[2*i], s.sack[2*i+1]}
			if before(t.in.next, b.right) && !t.in.beyond.holds(b) {
				w.violated("P1: the client gets a SACK of %d:%d, which s%d lacks", b.left-w.client.iss, b.right-w.client.iss, l)
			}
		}
		scale := uint8(p.conn.wscale)
		if s.flags&flagSYN != 0 {
			scale = 0
		}
		if edge := s.ack + uint32(s.window)<<scale; before(latest(t.offered, t.rcv()), edge) {
			w.violated("window: the client is offered %d, s%d has offered %d", edge-w.client.iss, l, t.offered-w.client.iss)
		}
	}
}

// uncompared reports whether the connection has changed servers within an answer that the process may not
// have compared completely. Then a RST is correct.
func (p *plane) uncompared() bool {
	w := p.world
	both := w.faults[leg0].kind != healthy && w.faults[leg1].kind != healthy
	lost := w.loss > 0 && w.lossy == 7 || both
	return p.unsure || p.conn.spliced != 0 && (lost || w.reorder > 0 || w.away != [3]span{} || w.processAway != span{})
}

func (p *plane) checkReset(was *numbers) {
	w := p.world
	p.unsure = p.uncompared()
	if was.state != connOpen || w.stateful || w.differ != alike || w.client.orphan || p.uncompared() {
		return
	}
	for l, v := range w.servers {
		if was.up[l] != 0 && p.holds(uint8(l)) && v.tcp.state == open && !v.tcp.fin && v.healthy() {
			w.violated("P4: the client gets a RST, although s%d goes on", l)
		}
	}
}

// checkBytes checks that the data which a server accepts are the client's (P2).
func (w *world) checkBytes(t *tcp, p *packet) {
	if t.peer == nil || t.node == clientEnd || len(p.data) == 0 {
		return
	}
	from := int(int32(p.seq - t.in.first))
	if from < 0 || from+len(p.data) > len(t.peer.out) || string(t.peer.out[from:from+len(p.data)]) != string(p.data) {
		w.violated("P2: s%d gets bytes that the client did not send, at %d", t.node, from)
	}
}
