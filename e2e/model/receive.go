//go:build cgo

package model

import "sttcp/proxy/types/conn"

// receive handles a packet as Linux does: it checks the numbers, then handles the ACK, then the payload.
func (t *tcp) receive(p *packet) {
	switch t.state {
	case closed:
		t.refuse(p)
	case synSent:
		t.receiveSYNACK(p)
	case timeWait:
		t.receiveLate(p)
	case synReceived:
		if t.acceptable(p) && t.completeHandshake(p) {
			t.receiveOpen(p)
		}
	case open:
		if t.acceptable(p) {
			t.receiveOpen(p)
		}
	}
}

// refuse answers a packet that belongs to no connection by a RST.
func (t *tcp) refuse(p *packet) {
	if p.flags&flagRST != 0 || t.state == closed && t.habits().hasSilentPorts {
		return
	}
	s := segment{flags: flagRST}
	if p.flags&flagACK != 0 {
		s.seq = p.ack
	} else {
		s.flags |= flagACK
		s.ack = p.end()
	}
	s.length = 0
	t.world.send(t.node, &s, nil)
}

func (t *tcp) receiveSYNACK(p *packet) {
	if p.flags&flagACK != 0 && p.ack != t.iss+1 {
		t.refuse(p)
		return
	}
	if p.options&optTimestamps != 0 && t.timestamps && p.flags&flagACK != 0 && p.tsecr != 0 &&
		int32(t.world.clock(t.node)-p.tsecr) < 0 {
		t.refuse(p)
		return
	}
	if p.flags&flagRST != 0 {
		if p.flags&flagACK != 0 {
			t.reset = true
			t.die()
		}
		return
	}
	if p.flags&(flagSYN|flagACK) != flagSYN|flagACK {
		return
	}
	t.negotiate(p)
	t.una = p.ack
	t.established()
	t.sendACK()
	t.wake()
	t.push()
}

// negotiate applies the options of the peer's SYN.
func (t *tcp) negotiate(p *packet) {
	t.in.start(p.seq + 1)
	t.edge, t.offered, t.wup = p.seq+1, p.seq+1, p.seq+1
	t.timestamps = t.timestamps && p.options&optTimestamps != 0
	t.sack = t.sack && p.options&optSACK != 0
	if p.options&optScale != 0 && t.shift > 0 {
		t.peerShift = p.wscale
	} else {
		t.shift = 0
	}
	if p.options&optMSS != 0 {
		t.peerMSS = int(p.mss)
	}
	t.peerMSS = min(t.peerMSS, t.mss)
	if t.timestamps {
		t.peerMSS -= 12
		t.recordTimestamp(p)
	}
	t.window, t.windowSeq, t.maxWindow = uint32(p.window), p.seq, uint32(p.window)
}

func (t *tcp) established() {
	t.state, t.rto, t.tries, t.receivedAt = open, rtoMin+t.world.roundTrip(), 0, t.world.now
	t.retransmit.stop()
	if t.keepAlive {
		t.world.set(&t.idle, keepAliveEvery)
	}
}

// accept answers a SYN at a listening port.
func (t *tcp) accept(p *packet, iss uint32) {
	t.iss, t.una, t.nxt, t.state = iss, iss, iss+1, synReceived
	t.synACKs.left = t.world.clock(t.node)
	t.negotiate(p)
	t.sendSYN()
	t.world.set(&t.retransmit, t.rto)
}

func (t *tcp) completeHandshake(p *packet) bool {
	if p.flags&flagACK == 0 {
		return false
	}
	if p.ack != t.iss+1 {
		t.refuse(p)
		return false
	}
	if t.world.defersAccept && !t.endsDeferral(p) {
		return false
	}
	t.una = p.ack
	t.window = uint32(p.window) << t.peerShift
	t.established()
	t.wake()
	return true
}

// endsDeferral reports whether a packet completes a deferred accept. A bare ACK does so only after the SYN-ACK has been
// retransmitted. An echo must be that of a SYN-ACK (tcp_check_req in Linux 6.15).
func (t *tcp) endsDeferral(p *packet) bool {
	if t.hasEcho(p) && p.tsecr-t.synACKs.left > t.synACKs.right-t.synACKs.left {
		return false
	}
	return p.end() != p.seq || t.tries > 1
}

// hasEcho reports whether a packet echoes a timestamp. Linux ignores an echo of 0.
func (t *tcp) hasEcho(p *packet) bool {
	return t.timestamps && p.options&optTimestamps != 0 && p.tsecr != 0
}

// receiveLate handles a packet in TIME-WAIT.
func (t *tcp) receiveLate(p *packet) {
	old := t.timestamps && p.options&optTimestamps != 0 && conn.Before(p.tsval, t.tsRecent)
	if p.flags&flagRST != 0 {
		if !old && p.seq == t.rcv() {
			t.die()
		}
		return
	}
	t.sendChallenge()
	if p.flags&flagFIN != 0 {
		t.world.set(&t.idle, timeWaitFor)
	}
}

// renews reports whether a SYN may replace a connection in TIME-WAIT.
func (t *tcp) renews(p *packet) bool {
	if t.state != timeWait || p.flags&(flagSYN|flagACK|flagRST) != flagSYN {
		return false
	}
	if t.timestamps && p.options&optTimestamps != 0 {
		return conn.Before(t.tsRecent, p.tsval) || !conn.Before(p.tsval, t.tsRecent) && conn.Before(t.rcv(), p.seq)
	}
	return conn.Before(t.rcv(), p.seq)
}

// acceptable checks timestamps, sequence numbers, RST and SYN (RFC 9293, 3.10.7.4; RFC 5961). It also handles a RST.
func (t *tcp) acceptable(p *packet) bool {
	stamped := t.timestamps && p.options&optTimestamps != 0
	if stamped && t.trustsTimestamp() && p.flags&flagRST == 0 && int32(t.tsRecent-p.tsval) > 1 && !t.disordered(p) {
		t.notAccepted(p)
		return false
	}
	if conn.Before(p.end(), t.wup) || conn.Before(conn.Later(t.edge, t.rcv()), p.seq) {
		if p.flags&flagRST == 0 {
			t.notAccepted(p)
		}
		return false
	}
	switch {
	case p.flags&flagRST != 0:
		if p.seq == t.rcv() {
			t.reset = true
			t.die()
		} else {
			t.sendChallenge()
		}
		return false
	case p.flags&flagSYN != 0:
		if t.state == synReceived && p.seq+1 == t.in.first {
			t.sendSYN()
		} else {
			t.sendChallenge()
		}
		return false
	}
	if stamped && !conn.Before(t.wup, p.seq) && (!conn.Before(p.tsval, t.tsRecent) || !t.trustsTimestamp()) {
		t.recordTimestamp(p)
	}
	return p.flags&flagACK != 0
}

func (t *tcp) recordTimestamp(p *packet) {
	t.tsRecent, t.tsRecentAt = p.tsval, t.world.age.time+t.world.now
}

// trustsTimestamp reports whether the peer's last timestamp is recent enough for PAWS.
func (t *tcp) trustsTimestamp() bool {
	return t.world.age.time+t.world.now-t.tsRecentAt < t.world.timestampLife()
}

// disordered reports whether a packet is a reordered pure ACK, which Linux accepts in spite of PAWS.
func (t *tcp) disordered(p *packet) bool {
	return p.length == 0 && p.flags&flagFIN == 0 && p.seq == t.rcv() && p.ack == t.una &&
		int64(t.tsRecent-p.tsval) <= t.rto
}

// notAccepted answers a packet outside the window.
func (t *tcp) notAccepted(p *packet) {
	if t.state == synReceived && p.flags&flagSYN != 0 {
		t.sendSYN()
		return
	}
	if t.ignores(p) {
		return
	}
	if p.length == 0 {
		t.sendChallenge()
		return
	}
	if conn.Before(p.seq, t.rcv()) {
		t.duplicate = block{p.seq, p.seq + min(p.length, t.rcv()-p.seq)} // as in tcp_send_dupack() of Linux
	}
	t.sendACK()
}

func (t *tcp) receiveOpen(p *packet) {
	if !t.receiveACK(p) {
		return
	}
	t.receivedAt, t.missed = t.world.now, 0
	t.world.checkHeader(t, p)
	if p.length > 0 || p.flags&flagFIN != 0 {
		t.receiveData(p)
	}
	if t.state == open {
		t.push()
		t.finish()
	}
}

// receiveACK handles the ACK number. It reports whether the rest of the packet is valid.
func (t *tcp) receiveACK(p *packet) bool {
	if conn.Before(p.ack, t.una-t.maxWindow) {
		t.sendChallenge()
		return false
	}
	if conn.Before(t.nxt, p.ack) {
		if t.fin {
			t.sendChallenge()
		}
		return false
	}
	t.checkRoundTrip(p)
	t.checkEchoAge(p)
	news := t.sack && t.receiveSACK(p)
	if conn.Before(p.ack, t.una) {
		return true
	}
	window := uint32(p.window) << t.peerShift
	wasProbing := t.hasProbeInFlight()
	repeat := !wasProbing && p.length == 0 && window == t.window && t.una != t.nxt
	if conn.Before(t.una, p.ack) || conn.Before(t.windowSeq, p.seq) || t.windowSeq == p.seq && (window > t.window || window == 0) {
		t.window, t.windowSeq, t.maxWindow = window, p.seq, max(t.maxWindow, window)
	}
	if t.una == t.nxt || wasProbing {
		t.tries = 0 // no data were in flight, so this is the reply to a probe
	}
	if wasProbing && t.window > 0 && p.ack == t.una {
		t.rto = rtoMin + t.world.roundTrip()
		t.sendAt(t.una, 1)
		t.startRetransmit()
	}
	if conn.Before(t.una, p.ack) {
		t.advance(p.ack)
		return true
	}
	if repeat {
		t.duplicates++
	}
	again := news && t.world.now-t.repairedAt > 10+t.world.roundTrip() // the retransmission was lost too
	if t.una != t.nxt && t.lost() && (!t.recovering || again) {
		t.recovering, t.recovery, t.repeated, t.repairedAt = true, t.nxt, t.una, t.world.now
		t.repair()
	}
	return true
}

// lost reports whether the ACKs show that a segment was lost.
func (t *tcp) lost() bool {
	if !t.sack {
		return t.duplicates >= 3
	}
	n := 0
	for _, b := range t.sacked {
		n += int(b.right - b.left)
	}
	return n >= 3*t.peerMSS
}

// receiveSACK reports whether the SACK blocks contain something new.
func (t *tcp) receiveSACK(p *packet) (news bool) {
	for i := range int(p.sacks) {
		b := block{p.sack[2*i], p.sack[2*i+1]}
		if conn.Before(t.una, b.left) && !conn.Before(t.nxt, b.right) && conn.Before(b.left, b.right) && !t.sacked.holds(b) {
			t.sacked.add(b)
			news = true
		}
	}
	return news
}

// advance handles an ACK of new data.
func (t *tcp) advance(ack uint32) {
	t.una = ack
	t.sacked.cut(ack)
	t.rto, t.tries, t.duplicates, t.probed = rtoMin+t.world.roundTrip(), 0, 0, false
	t.burst = min(t.burst+1, 100)
	if t.recovering && !conn.Before(ack, t.recovery) {
		t.recovering = false
	}
	if t.recovering {
		t.repair()
	}
	t.retransmit.stop()
	if t.una != t.nxt {
		t.startRetransmit()
	}
}

func (t *tcp) receiveData(p *packet) {
	if t.orphan && conn.Before(t.rcv(), p.seq+p.length) {
		s := segment{seq: p.ack, flags: flagRST}
		t.transmit(s, nil)
		t.die()
		return
	}
	old, gap := t.rcv(), len(t.in.beyond) > 0
	switch {
	case p.length > 0 && !conn.Before(old, p.end()):
		t.duplicate = block{p.seq, p.seq + p.length}
		t.sendACK()
		return
	case t.edge == old: // zero window
		t.sendACK()
		return
	case t.eof:
		t.sendACK()
		return
	}
	t.world.checkBytes(t, p)
	t.in.add(p.seq, p.data)
	if p.flags&flagFIN != 0 {
		t.finSeq, t.finKnown = p.seq+p.length, true
	}
	if t.finKnown && t.in.next == t.finSeq {
		t.eof = true
	}
	t.segments++
	if t.eof || gap || len(t.in.beyond) > 0 || t.segments > 1 || !t.world.delayACK[t.node] {
		t.sendACK()
	} else if !t.ackDelayed {
		t.ackDelayed = true
		t.world.set(&t.ack, delayedACK)
	}
	if t.rcv() != old {
		t.wake()
	}
}
