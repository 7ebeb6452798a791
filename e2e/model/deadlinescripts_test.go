//go:build cgo

package model

import (
	"testing"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

// The scripts of this file come in pairs: a client that would wait for ever, and an innocent client that looks the same at first.

// wantResetBy plays a schedule with several seeds. Its client must get a reset by a time.
func wantResetBy(t *testing.T, s schedule, deadline int64) {
	t.Helper()
	for s.seed = range 10 {
		w := newWorld(s, viaPlane)
		if r := w.play(); r.err != nil || w.client.trouble != "reset" || w.client.ended > deadline {
			t.Fatalf("seed %d: the client ends with %q at %d ms, want a reset by %d ms: %v", s.seed, w.client.trouble, w.client.ended, deadline, r.err)
		}
	}
}

// silentServerSchedule lets the gateway crash while the client waits for a response, and the servers' firewalls send no RST.
func silentServerSchedule() schedule {
	s := plainSchedule(5000)
	s.exchanges[0].parts, s.exchanges[0].every = 2, 5000
	s.habits[leg0].hasSilentPorts, s.habits[leg1].hasSilentPorts = true, true
	s.takeover = crashAt(2000)
	return s
}

func TestRecoveryDeadline(t *testing.T) {
	reboot := fault{reboots, 1900, 100}
	t.Run("the only server has lost the connection", func(t *testing.T) {
		s := silentServerSchedule()
		s.legs, s.faults[leg0] = 1<<leg0, reboot
		wantResetBy(t, s, 2000+grace)
	})
	t.Run("a primary that the backup cannot replace has lost it", func(t *testing.T) {
		s := silentServerSchedule()
		s.hold, s.faults[leg0] = 0, reboot
		wantResetBy(t, s, 2000+grace)
	})
	t.Run("both servers of a stateful service have lost it", func(t *testing.T) {
		s := silentServerSchedule()
		s.stateful, s.hasPlainChecks, s.faults = true, true, [2]fault{reboot, reboot}
		wantResetBy(t, s, 2000+grace)
	})
	t.Run("the only server stays down", func(t *testing.T) {
		s := silentServerSchedule()
		s.legs, s.faults[leg0] = 1<<leg0, fault{cutOff, 1900, forever}
		wantResetBy(t, s, 2000+conn.RecoveryTimeout.Milliseconds()+grace)
	})
	t.Run("the only server returns after 100 s", func(t *testing.T) {
		s := silentServerSchedule()
		s.legs, s.faults[leg0] = 1<<leg0, fault{cutOff, 1900, 100_000}
		wantServedWithEachSeed(t, s)
	})
	for name, loser := range map[string]uint8{"the primary": leg0, "the backup": leg1} {
		t.Run("the other server continues if "+name+" has lost the connection", func(t *testing.T) {
			s := silentServerSchedule()
			s.faults[loser] = reboot
			wantServedWithEachSeed(t, s)
		})
	}
	for name, firewalled := range map[string]uint8{"the server": 1 << leg0, "the server and the client": 1<<leg0 | 1<<clientEnd} {
		t.Run("an idle connection with an outdated record is behind firewalls at "+name, func(t *testing.T) {
			s := plainSchedule(300_000)
			s.exchanges[1].pause = 200_000
			s.legs, s.firewalled, s.takeover = 1<<leg0, firewalled, crashAt(1200)
			wantServedWithEachSeed(t, s)
		})
	}
}

// After a takeover, one server's packets find the new gateway late. Only a client that waits makes the gateway give that server up.
func TestLateServerAfterTakeover(t *testing.T) {
	lateServer := func(hasClientSent bool) (isLost bool) {
		d := newPacketTest(t, false)
		d.takeOver()
		d.command(commandRecheck, 0)
		d.answer(leg0, 0, 0, 0)
		if hasClientSent {
			d.acknowledge(0, openWindow)
		}
		for range 20 {
			d.wait(recheckEvery)
			d.command(commandRecheck, 0)
			if isLost = isLost || d.step.effects.lost[leg1] == lostSilent; d.sent(leg0) != nil {
				d.answer(leg0, 0, 0, 0)
			}
		}
		return isLost || d.conn.leg[leg1].state != u8(conn.LegRecovering)
	}
	if lateServer(false) {
		t.Error("an idle connection loses its backup")
	}
	if !lateServer(true) {
		t.Error("a client waits for the silent backup")
	}
}

// A connection is reset in its recovery, far into a download. A server's retransmission is the only hint at the client's position,
// so one keep-alive must lie before it, but close enough for a firewall that tracks windows.
func TestKeepAliveTriesServersPosition(t *testing.T) {
	const position, leastWindow = 300_000, 66_000
	d := newPacketTest(t, false)
	d.takeOver()
	d.command(commandRecheck, 0)
	d.answer(leg0, position, position+1000, 0)
	d.command(commandKill, 0)
	for range 3 {
		d.command(commandRecheck, 0)
		if probe := d.sent(clientEnd); probe != nil && packetTestFirst+position-probe.seq < leastWindow {
			return
		}
	}
	t.Error("no keep-alive is near the server's position")
}

// Anybody can send a RST with a wrong number, so only the client's own RST shows that it has learnt of the gateway's reset.
func TestOnlyExactResetEndsKeepAlives(t *testing.T) {
	for offset, wantsKeepAlive := range map[uint32]bool{0: false, 1 << 20: true} {
		d := newPacketTest(t, false)
		d.command(commandKill, 0)
		d.receive(clientEnd, segment{seq: packetTestFirst + d.asked + offset, flags: flagRST})
		if d.command(commandRecheck, 0); d.clientGets(flagACK) != wantsKeepAlive {
			t.Errorf("after a RST that is off by %d, the client gets %+v", offset, d.sent(clientEnd))
		}
	}
}

// differingTurnSchedule lets the first response differ, and the primary die before the second request.
func differingTurnSchedule(how difference) schedule {
	s := plainSchedule(7)
	s.boundary, s.exchanges[0].differs = configs.BoundaryTurn, how
	s.exchanges[1].pause, s.faults[leg0] = 20_000, fault{aborts, 1500, forever}
	return s
}

func TestFailoverAwaitsTurn(t *testing.T) {
	t.Run("the client has lost the response", func(t *testing.T) {
		s := differingTurnSchedule(otherBytes)
		s.delay, s.away[clientEnd] = [2]int64{100, 100}, span{1050, 8000}
		wantResetBy(t, s, 8000+grace)
	})
	t.Run("only the client's acknowledgement is lost", func(t *testing.T) {
		s := differingTurnSchedule(otherBytes)
		s.delay, s.delayACK[clientEnd], s.away[clientEnd] = [2]int64{100, 100}, true, span{1125, 8000}
		wantServedWithEachSeed(t, s)
	})
	t.Run("the backup's next response makes up for a shorter one", func(t *testing.T) {
		played := 0
		for seed := range uint64(100) {
			s := differingTurnSchedule(otherLength)
			s.seed = seed
			sent := newScript(&s, 1).messages
			missing := len(sent[leg0][1]) - len(sent[leg1][1])
			if missing < 2 {
				continue
			}
			played++
			s.exchanges[1].pause, s.exchanges[1].response = 1000, missing-1 // the terminator counts too
			w := newWorld(s, viaPlane)
			if r := w.play(); r.err != nil || w.client.trouble != "reset" {
				t.Fatalf("seed %d: the client ends with %q: %v", seed, w.client.trouble, r.err)
			}
		}
		if played == 0 {
			t.Error("no seed gives the backup a shorter response")
		}
	})
}

// Only with `boundary: turn` can the next request complete a failover between two different responses.
func TestFailoverAwaitsNoTurnWithOtherBoundary(t *testing.T) {
	for _, turnIsBoundary := range []bool{true, false} {
		d := newPacketTest(t, false)
		d.step.policy.turn_is_boundary = flag(turnIsBoundary)
		d.answer(leg0, 0, 10, 0)
		d.receivePayload(leg1, segment{seq: packetTestFirst, length: 10, ack: packetTestFirst + d.asked, flags: flagACK}, []byte("different!"))
		d.acknowledge(10, openWindow)
		d.order(conn.Command{Kind: conn.CommandDiffers, At: [2]uint32{packetTestFirst, packetTestFirst}, Epoch: uint8(d.conn.proof.epoch)})
		d.answer(leg0, 10, 10, flagRST)
		d.wait(lagLimit + 1)
		if d.command(commandRecheck, 0); d.clientGets(flagRST) == turnIsBoundary {
			t.Errorf("a turn is a boundary: %v; the client gets a RST: %v", turnIsBoundary, d.clientGets(flagRST))
		}
	}
}

// The only server resets a connection that could move, and the client has not acknowledged the last response.
func TestMoveAfterLostPacket(t *testing.T) {
	lose := func(from int64) schedule {
		s := plainJoinSchedule(true, outage{cause: byFailure, failure: aborts, after: 1150, lasts: 3000})
		s.exchanges[1].pause = 20_000
		s.delay, s.delayACK[clientEnd], s.away[clientEnd] = [2]int64{100, 100}, true, span{from, 1400}
		return s
	}
	t.Run("the response is lost", func(t *testing.T) { wantResetBy(t, lose(1050), 5000) })
	t.Run("only its acknowledgement is lost", func(t *testing.T) { wantServedWithEachSeed(t, lose(1125)) })
}

// The primary of a stateful service has reset the connection, and no server may answer. The client waits only for a backup that could
// continue.
func TestStatefulConnectionBeyondRescue(t *testing.T) {
	for name, loseBackup := range map[string]func(d *packetTest){
		"the backup resets too": func(d *packetTest) { d.answer(leg1, 0, 0, flagRST) },
		"the backup diverges": func(d *packetTest) {
			d.step.policy.gated, d.conn.gate.status = 0, gateOpen
			d.order(conn.Command{Kind: conn.CommandDiverged})
		},
	} {
		d := newPacketTest(t, true)
		d.step.policy.active = nobody
		if d.answer(leg0, 0, 0, flagRST); d.clientGets(flagRST) {
			t.Fatal("the client gets a RST, although the backup may still become active")
		}
		if loseBackup(d); !d.clientGets(flagRST) {
			t.Errorf("%s, and the client gets no RST", name)
		}
	}
}

// The primary is silent, and the rechecks probe the two servers in turn. The backup's silence between its own probes is no outage.
func TestServersThatAreProbedInTurn(t *testing.T) {
	d := newPacketTest(t, false)
	d.step.policy.hold_limit, d.conn.gate.status = defaultHold, u8(conn.GateClosed)
	d.answer(leg1, 0, 300, 0)
	d.answer(leg0, 100, 300, 0) // the primary's first segment is lost
	d.acknowledge(0, openWindow)
	d.command(commandProbeLeg, leg1)
	d.answer(leg1, 300, 300, 0)
	for range 20 {
		d.wait(recheckEvery)
		if d.command(commandRecheck, 0); d.step.effects.lost[leg0] == lostSilent {
			return
		}
		if d.sent(leg1) != nil {
			d.wait(1)
			if d.answer(leg1, 300, 300, 0); d.step.effects.lost[leg0] == lostSilent {
				return
			}
		}
	}
	t.Error("the silent primary keeps its leg")
}

// A server's last acknowledgement may have gone to the previous gateway, so a dropped leg also gets a RST with the client's number.
func TestDroppedLegGetsBothNumbers(t *testing.T) {
	d := newPacketTest(t, false)
	d.receive(clientEnd, segment{seq: packetTestFirst + 20, ack: packetTestFirst, length: 5, flags: flagACK, window: openWindow})
	d.command(u8(conn.CommandDropBackup), 0)
	reset, isSentTwice := d.sent(leg1), d.step.effects.twice&(1<<leg1) != 0
	if reset == nil || reset.flags != flagRST || !isSentTwice || uint32(d.step.effects.probe_seq[leg1]) != reset.seq+5 {
		t.Errorf("the backup gets %+v, and before that a RST with the number %d: %v", reset, d.step.effects.probe_seq[leg1], isSentTwice)
	}
}

// The servers' FIN arrives before the client's numbers are known. A server that has been aborted since will not repeat it.
func TestFINFollowsClientsNumbers(t *testing.T) {
	d := newPacketTest(t, false)
	d.takeOver()
	d.command(commandRecheck, 0)
	for l := range uint8(2) {
		d.answer(l, 0, 0, flagFIN)
		d.answer(l, 1, 1, 0)
	}
	if d.acknowledge(0, openWindow); !d.clientGets(flagFIN) {
		t.Errorf("the client gets %+v, want a FIN", d.sent(clientEnd))
	}
}
