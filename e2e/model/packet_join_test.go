//go:build cgo

package model

import (
	"testing"

	"sttcp/proxy/types/conn"
)

// The packet tests of this file begin after one exchange: a request of 20 bytes, and its response.
const (
	packetTestResponse = 100
	joiningISS         = 70_000_000 // of the joining server
	packetTestLogin    = 30         // bytes of the journal
	loginResponse      = 5
)

// newSolePacketTest returns a connection with a session that rests at a boundary, and has only leg 0.
func newSolePacketTest(t *testing.T) *packetTest {
	d := newPacketTest(t, false)
	d.step.policy.has_session = 1
	d.order(conn.ForLeg(conn.CommandLeave, leg1))
	d.answer(leg0, 0, packetTestResponse, 0)
	d.acknowledge(packetTestResponse, openWindow)
	return d
}

// allowResume continues as if the zeros that have passed so far had been digested.
func (p *packetTest) allowResume() {
	p.step.policy.resumes = 1
	p.conn.delivered.stream.contiguous_end = p.conn.sent.end
}

func (p *packetTest) order(command conn.Command) {
	setCommand(&p.step, command, 0)
	p.receive(daemonEnd, segment{})
}

// inject passes a segment of the daemon to the core.
func (p *packetTest) inject(origin u8, s segment) {
	p.step.origin, s.flags = origin, flagACK
	p.receive(clientEnd, s)
	p.step.origin = originWire
}

// request sends the client's next bytes. They do not count as asked.
func (p *packetTest) request(length uint32) {
	p.requestAt(p.asked, length)
}

func (p *packetTest) requestAt(from, length uint32) {
	p.receive(clientEnd, segment{seq: packetTestFirst + from, length: length, ack: packetTestFirst + p.acked, flags: flagACK, window: openWindow})
}

// connect lets leg 1's server answer a join with these options.
func (p *packetTest) connect(options uint8, mss uint16) {
	p.order(conn.Command{Kind: conn.CommandJoin, Attempt: 1, Leg: leg1})
	ack := uint32(p.conn.join.iss) + 1
	p.receive(leg1, segment{seq: joiningISS, ack: ack, flags: flagSYN | flagACK, window: 65535, mss: mss, options: options})
}

// answerJoining sends the joining server's bytes from one offset up to another, with its acknowledgement of the journal.
func (p *packetTest) answerJoining(from, to, acked uint32) {
	ack := uint32(p.conn.join.iss) + 1 + acked
	p.receive(leg1, segment{seq: joiningISS + 1 + from, length: to - from, ack: ack, flags: flagACK, window: 65535})
}

// replay joins leg 1's server up to the switch-on, and returns the command for that.
func (p *packetTest) replay() conn.Command {
	p.connect(optMSS|optSACK, 1460)
	p.inject(originReplayed, segment{ack: 1, length: packetTestLogin})
	p.answerJoining(0, loginResponse, packetTestLogin)
	return conn.Command{Kind: conn.CommandSwitchOn, Attempt: 1, Ends: p.ends(), Replayed: packetTestLogin, Received: loginResponse}
}

func (p *packetTest) ends() [2]uint32 {
	return [2]uint32{packetTestFirst + p.asked, packetTestFirst + packetTestResponse}
}
func (p *packetTest) phase() conn.JoinState { return entryOf(&p.conn).Progress().Join }

// forwards reports whether the last step has sent payload to a server.
func (p *packetTest) forwards(leg uint8) bool { return p.sent(leg) != nil && p.sent(leg).length > 0 }

// TestSwitchOnConditions violates one condition at a time.
func TestSwitchOnConditions(t *testing.T) {
	for name, change := range map[string]func(d *packetTest, c *conn.Command){
		"another attempt":             func(_ *packetTest, c *conn.Command) { c.Attempt++ },
		"the daemon lacks a request":  func(d *packetTest, _ *conn.Command) { d.request(1) },
		"the primary lacks a request": func(d *packetTest, c *conn.Command) { d.request(1); c.Ends[0]++ },
		"the daemon lacks a response": func(d *packetTest, _ *conn.Command) {
			d.answer(leg0, packetTestResponse, packetTestResponse+1, 0)
			d.acknowledge(packetTestResponse+1, openWindow)
		},
		"the client lacks a response": func(d *packetTest, c *conn.Command) {
			d.answer(leg0, packetTestResponse, packetTestResponse+1, 0)
			c.Ends[1]++
		},
		"a part of the journal was lost": func(_ *packetTest, c *conn.Command) { c.Replayed++ },
		"the server lacks the journal's end": func(d *packetTest, c *conn.Command) {
			d.inject(originReplayed, segment{seq: packetTestLogin, ack: 1, length: 1})
			c.Replayed++
		},
		"the server has sent unchecked bytes": func(d *packetTest, _ *conn.Command) { d.answerJoining(loginResponse, loginResponse+1, packetTestLogin) },
		"the server is out":                   func(d *packetTest, _ *conn.Command) { d.step.policy.out = 1 << leg1 },
		"a stateful service is not frozen":    func(d *packetTest, _ *conn.Command) { d.step.policy.stateful = 1 },
		"the primary has closed":              func(d *packetTest, _ *conn.Command) { d.answer(leg0, packetTestResponse, packetTestResponse, flagFIN) },
		"the join was cancelled":              func(d *packetTest, _ *conn.Command) { d.order(conn.CancelJoin(1)) },
	} {
		d := newSolePacketTest(t)
		command := d.replay()
		change(d, &command)
		if d.order(command); hasLeg(&d.conn, leg1) {
			t.Errorf("the leg is switched on, although %s", name)
		}
	}
}

func TestNewLegContinuesAfterJournal(t *testing.T) {
	for _, replaces := range []bool{false, true} {
		d := newSolePacketTest(t)
		command := d.replay()
		command.Replaces = replaces
		d.order(command)
		d.request(10)
		s, next := d.sent(leg1), uint32(d.conn.join.iss)+1+packetTestLogin
		if s == nil || s.seq != next || s.length != 10 || s.ack != joiningISS+1+loginResponse {
			t.Errorf("the new server gets %+v, want 10 bytes at %d", s, next)
		}
		if d.forwards(leg0) == replaces {
			t.Errorf("replaces is %v, and the former server gets %+v", replaces, d.sent(leg0))
		}
	}
}

func TestJoiningServerNeedsTheOptions(t *testing.T) {
	for _, server := range []struct {
		options uint8
		mss     uint16
		want    conn.JoinState
	}{
		{optMSS | optSACK | optScale, 1460, conn.JoinReplaying},
		{optMSS | optSACK, 9000, conn.JoinReplaying},
		{optMSS | optScale, 1460, conn.JoinUnsuitable},
		{optMSS | optSACK, 1459, conn.JoinUnsuitable},
	} {
		d := newSolePacketTest(t)
		if d.connect(server.options, server.mss); d.phase() != server.want {
			t.Errorf("%+v: the join is in phase %d", server, d.phase())
		}
	}
}

func TestHeldRequestGoesOnlyToDaemon(t *testing.T) {
	d := newSolePacketTest(t)
	d.order(conn.Command{Kind: conn.CommandHold})
	if d.request(10); d.forwards(leg0) || d.step.effects.tap.kind != tapHeld {
		t.Fatalf("the server gets %+v, and the daemon %+v", d.sent(leg0), d.step.effects.tap)
	}
	if d.requestAt(0, d.asked); !d.forwards(leg0) {
		t.Error("a hold keeps a retransmission from the server")
	}
	if d.inject(originReturned, segment{seq: packetTestFirst + d.asked, length: 10}); !d.forwards(leg0) {
		t.Error("the server does not get the bytes that the daemon returns")
	}
}

func TestJoinAndHoldEndWithDaemon(t *testing.T) {
	d := newSolePacketTest(t)
	d.replay()
	d.order(conn.Command{Kind: conn.CommandHold})
	d.step.policy.daemon_runs = 0
	if d.request(10); !d.forwards(leg0) {
		t.Error("the request is held, although no daemon runs")
	}
	if s := d.sent(leg1); s == nil || s.flags&flagRST == 0 || d.phase() != conn.JoinCancelled {
		t.Errorf("the joining server gets %+v, want a RST", s)
	}
}

func TestParkedClientGetsNothingUntilRelease(t *testing.T) {
	d := newSolePacketTest(t)
	d.order(conn.Park(d.ends()))
	sayGoodbye := func() { d.answer(leg0, packetTestResponse, packetTestResponse+7, flagFIN) }
	if sayGoodbye(); d.sent(clientEnd) != nil {
		t.Fatalf("the parked client gets %+v", d.sent(clientEnd))
	}
	if d.inject(originReturned, segment{seq: packetTestFirst + d.asked, length: 10}); d.forwards(leg0) {
		t.Error("the server of a parked connection gets a request")
	}
	if d.order(conn.Release(false)); d.clientGets(flagFIN) {
		t.Error("the client gets the FIN before the goodbye")
	}
	if sayGoodbye(); !d.clientGets(flagFIN) || d.sent(clientEnd).length != 7 {
		t.Errorf("the released client gets %+v, want the goodbye and the FIN", d.sent(clientEnd))
	}
}

// The end of the only server parks a connection that may move. Only the daemon knows whether a request is open.
func TestServerEndParks(t *testing.T) {
	for _, flags := range []uint8{flagFIN, flagRST} {
		for _, isAsked := range []bool{false, true} {
			d := newSolePacketTest(t)
			if d.step.policy.moves_on_failure = 1; isAsked {
				d.request(10)
			}
			if d.answer(leg0, packetTestResponse, packetTestResponse, flags); d.clientGets(flags) || !isSuspended(&d.conn) {
				t.Errorf("flags %d, a request is under way: %v; the client gets %+v", flags, isAsked, d.sent(clientEnd))
			}
			if d.order(conn.Release(false)); !d.clientGets(flags) {
				t.Errorf("flags %d: the released client gets %+v", flags, d.sent(clientEnd))
			}
		}
	}
}

// takeOver keeps only what another gateway would know of the connection.
func (p *packetTest) takeOver() {
	prev := p.conn
	copyReplicated(&p.conn, &prev)
}

// resume answers the probes that follow a takeover.
func (p *packetTest) resume() {
	p.order(conn.Command{Kind: conn.CommandProbe})
	p.answer(leg0, packetTestResponse, packetTestResponse, 0)
	p.acknowledge(packetTestResponse, openWindow)
}

func TestIdleConnectionParksAfterTakeover(t *testing.T) {
	d := newSolePacketTest(t)
	d.step.policy.moves_on_failure = 1
	d.takeOver()
	d.resume()
	if d.answer(leg0, packetTestResponse, packetTestResponse, flagFIN); !isSuspended(&d.conn) {
		t.Errorf("the connection is not parked, and the client gets %+v", d.sent(clientEnd))
	}
}

// After a takeover, the only server must not get a request that the data plane does not count (J4).
func TestNoUncountedRequestAfterTakeover(t *testing.T) {
	d := newSolePacketTest(t)
	d.takeOver()
	if d.request(10); d.forwards(leg0) {
		t.Error("a probe carries the request")
	}
	d.answer(leg0, packetTestResponse, packetTestResponse, 0)
	d.step.policy.settling = 1
	d.requestAt(d.asked+10, 0) // the former gateway may have forwarded the bytes before
	if d.order(conn.Park(d.ends())); isSuspended(&d.conn) {
		t.Error("the connection is parked, although a request may be under way")
	}
}

// Another client's "packet too big" has lowered the MSS in the SYN-ACK. Only the health checks know the MSS of the server's link.
func TestJoinUsesMSSOfHealthChecks(t *testing.T) {
	for mss, want := range map[uint16]conn.JoinState{1460: conn.JoinReplaying, 1400: conn.JoinUnsuitable, 0: conn.JoinUnsuitable} {
		d := newSolePacketTest(t)
		d.order(conn.Command{Kind: conn.CommandJoin, Attempt: 1, Leg: leg1, MSS: mss})
		if d.connect(optMSS|optSACK, 536); d.phase() != want {
			t.Errorf("the health checks show an MSS of %d, and the join is in phase %d", mss, d.phase())
		}
	}
}

// A server that has answered the SYN, and has refused it later, has no say in the client's MSS.
func TestRefusedLegLeavesNoMSS(t *testing.T) {
	d := &packetTest{t: t}
	d.step.policy = policy{lag_limit: lagLimit, daemon_runs: 1}
	d.step.choice.legs = 1<<leg0 | 1<<leg1
	initConn(&d.conn, 0)
	d.receive(clientEnd, segment{seq: packetTestFirst - 1, flags: flagSYN, window: 65535, mss: 1460, options: optMSS})
	d.receive(leg1, segment{seq: packetTestFirst - 1, ack: packetTestFirst, flags: flagSYN | flagACK, window: 65535, mss: 536, options: optMSS})
	d.receive(leg1, segment{ack: packetTestFirst, flags: flagRST | flagACK})
	d.receive(leg0, segment{seq: packetTestFirst - 1, ack: packetTestFirst, flags: flagSYN | flagACK, window: 65535, mss: 1460, options: optMSS})
	d.acknowledge(0, openWindow)
	if d.connect(optMSS, 536); d.phase() != conn.JoinUnsuitable {
		t.Errorf("the client sends 1460 bytes, and a join with an MSS of 536 is in phase %d", d.phase())
	}
}

// A verdict moves the shadow leg's acknowledged bytes beyond the client's. See raise_failover_barrier().
func TestShiftRaisesBarrier(t *testing.T) {
	d := newPacketTest(t, false)
	d.answer(leg0, 0, 103, 0)
	d.acknowledge(50, openWindow)
	d.answer(leg1, 0, 100, 0)
	verdict := &d.step.command
	verdict.at = [2]u32{packetTestFirst + 103, packetTestFirst + 100}
	verdict.failover_barrier, verdict.epoch = packetTestFirst+10, d.conn.proof.epoch
	d.command(commandSame, leg0)
	if proof := &d.conn.proof; proof.has_failover_barrier == 0 || proof.failover_barrier != packetTestFirst+53 {
		t.Errorf("the shadow leg cannot retransmit the bytes before 53, and the proof is %+v", *proof)
	}
}

// The primary has closed after its response, but a backup joins before that FIN arrives. See ends_response_with_fin().
func TestJoinJustBeforeFIN(t *testing.T) {
	for name, tc := range map[string]struct {
		pause                        uint32
		isUnconfirmed, clientGetsFIN bool
	}{
		"the FIN follows at once":               {pause: 1, clientGetsFIN: true},
		"the FIN was lost twice":                {pause: 600, clientGetsFIN: true},
		"the primary closes an idle connection": {pause: 60_000},
		"the primary may have crashed":          {pause: 600, isUnconfirmed: true},
	} {
		d := newSolePacketTest(t)
		d.order(d.replay())
		d.wait(tc.pause)
		d.answer(leg0, packetTestResponse, packetTestResponse, flagFIN)
		if !tc.isUnconfirmed {
			d.command(commandPortOpen, leg0)
		}
		for waited := 0; waited < 2*lagLimit; waited += 1000 {
			d.wait(1000)
			d.answer(leg0, packetTestResponse, packetTestResponse, flagFIN)
			d.answerJoining(loginResponse, loginResponse, packetTestLogin)
			if d.step.effects.lost[leg1] == lostLags {
				t.Errorf("%s: the backup is blamed for a request that it never got", name)
			}
		}
		if hasFIN := d.conn.sent.end == packetTestFirst+packetTestResponse+1; hasFIN != tc.clientGetsFIN {
			t.Errorf("%s: the client gets a FIN: %v", name, hasFIN)
		}
	}
}

// A server stops early after the client's pause. That is no failure, but the daemon must learn that the connection needs a backup.
func TestBlamelessDropIsTapped(t *testing.T) {
	for stopper := range uint8(2) {
		d := newPacketTest(t, false)
		d.step.policy.has_session = 1
		d.answer(leg0, 0, 5000, 0)
		d.answer(leg1, 0, 5000, 0)
		d.acknowledge(5000, 0)
		d.wait(60_000)
		d.acknowledge(5000, openWindow)
		d.answer(stopper, 5000, 5000, flagFIN)
		d.command(commandPortOpen, u8(stopper))
		d.answer(stopper^1, 5000, 6000, 0)
		d.wantLost(stopper, 0)
		if tap := d.step.effects.tap; hasLeg(&d.conn, stopper) || tap.has_changed == 0 {
			t.Errorf("s%d keeps its leg: %t; the daemon gets %+v", stopper, hasLeg(&d.conn, stopper), tap)
		}
	}
}

// The former gateway has delivered the end of a response behind a gap. Only the client's ACK shows that the response is complete.
func TestAckOfUnseenBytesIsTapped(t *testing.T) {
	d := newHTTPPacketTest(t)
	d.takeOver()
	d.order(conn.Command{Kind: conn.CommandProbe})
	d.answer(leg0, 300, 300, 0)
	d.acknowledge(packetTestResponse, openWindow)
	d.answer(leg0, packetTestResponse, 200, 0)
	if d.acknowledge(300, openWindow); d.step.effects.tap.has_changed == 0 {
		t.Error("the daemon gets no tap, so a drain would wait for the next request")
	}
}
