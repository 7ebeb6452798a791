//go:build cgo

package model

import (
	"cmp"
	"fmt"
)

// grace is the time in milliseconds that a client may need in addition to twice the direct time.
const grace = 10_000

// play runs a schedule through the plane. It returns the number of steps and the failure.
func play(seed uint64, trace func(string, ...any)) (int, error) {
	w := newWorld(newSchedule(seed), viaPlane)
	w.trace = trace
	w.logf("%+v", &w.schedule)
	w.run()
	steps := w.plane.steps
	if w.second != nil {
		steps += w.second.steps
	}
	if !w.stateful {
		w.checkLeft()
	}
	if w.failure != nil {
		return steps, w.failure
	}
	return steps, w.checkOutcome()
}

// checkLeft checks that no server keeps a connection that its client has left; its program would wait for
// ever. Exceptions are cases in which the RST can be lost, because it is not retransmitted.
func (w *world) checkLeft() {
	if w.astray {
		return // the server's reply to the RST may have reached the first gateway
	}
	if (w.reorder > 0 || w.scarce) && w.ending == clientAborts {
		return // a server can ignore a RST if it has not got all data before, also on a direct connection
	}
	if w.client.ended == 0 || w.loss > 0 || w.away != [3]span{} || w.takeover.dead || w.young || w.second != nil && w.ending == clientAborts {
		return
	}
	for l, v := range w.servers {
		if t := v.tcp; t.state == open && !t.eof && !t.fin && v.fault.kind != cutOff && v.fault.kind != reboots {
			w.violated("s%d keeps a connection that is over", l)
		}
	}
}

// excused reports whether the client may remain unserved: several parts have failed, or no server can continue.
func (w *world) excused() bool {
	faults := 0
	for _, f := range w.faults {
		if f.kind != healthy {
			faults++
		}
	}
	if w.astray {
		faults++
	}
	if faults == 1 && w.second != nil && (w.loss > 0 || w.away != [3]span{}) { // a server, a gateway and the network have failed
		return true
	}
	if faults >= 2 || faults == 1 && w.legs != 3 && !w.replaced() || faults == 1 && w.differ >= otherLengths {
		return true
	}
	if w.second != nil && w.differ >= otherLengths { // the second gateway cannot distinguish the end of an answer from a pause
		return true
	}
	primary := w.faults[w.primary].kind // within a differing answer, a slow primary is not replaced
	return w.differ != alike && (w.pipelined || primary == slow || primary == stalls || primary == hangs)
}

// replaced reports whether another server takes over from one that refuses the connection.
func (w *world) replaced() bool { return w.spare && w.faults[w.primary].kind == refuses }

// onlyPrimaryFails reports whether the backup, the gateway and the network all work.
func (w *world) onlyPrimaryFails() bool {
	return w.faults[w.primary^1].kind == healthy && w.second == nil && w.loss == 0 && w.away == [3]span{}
}

// checkDiffering checks a client whose backup answers differently. As on a direct connection, it must survive an
// outage of the primary, and must learn of the end of the primary's program.
func (w *world) checkDiffering() error {
	if w.differ == alike || !w.onlyPrimaryFails() {
		return nil
	}
	c, f := w.client, w.faults[w.primary]
	if f.kind == cutOff && f.lasts < 1<<40 && c.trouble == "reset" && !w.servers[w.primary].timedOut || (f.kind == dies || f.kind == aborts) && c.ended == 0 {
		return fmt.Errorf("the answers differ, the primary %v: %s", f.kind, cmp.Or(c.trouble, "the client hangs"))
	}
	return nil
}

// checkOutcome compares the result with that of a direct connection.
func (w *world) checkOutcome() error {
	c := w.client
	for l, f := range w.faults {
		if w.loss > 0 && (w.plane.lostLeg[l] || w.serving().lostLeg[l]) && f.kind == healthy {
			return nil // the connection lost the leg of its healthy server because of lost packets
		}
	}
	if w.stateful {
		return w.checkStatefulOutcome()
	}
	if err := w.checkDiffering(); err != nil {
		return err
	}
	if w.excused() || w.young && (c.trouble == "reset" || c.ended == 0 && w.takeover.dead) || c.ended != 0 && c.trouble == "" && (w.loss > 0 || c.took() <= w.limit(w.shortest())) { // with losses there is no time limit, because any number of retransmissions can be lost
		return nil
	}
	// If the backup cannot continue the primary's answers, only a direct connection to the primary is comparable.
	waits := w.differ != alike && !w.between && w.faults[w.primary].kind != healthy && !w.serving().lostLeg[w.primary]
	best := int64(0)
	for l := range uint8(2) {
		if w.legs&(1<<l) == 0 && !w.replaced() || (w.differ >= otherLengths || waits) && l != w.primary {
			continue
		}
		direct := newWorld(w.schedule, int(l))
		direct.run()
		w.logf("directly to s%d: %d ms %s", l, direct.client.ended, direct.client.trouble)
		if direct.failure != nil {
			return fmt.Errorf("model: directly to s%d: %w", l, direct.failure)
		}
		d := direct.client
		slower := w.faults == [2]fault{} // without faults, the client waits for the slower server
		if d.ended != 0 && d.trouble == "" && (best == 0 || (d.took() > best) == slower) {
			best = d.took()
		}
	}
	switch {
	case best == 0:
		return nil
	case c.ended == 0 && w.away != [3]span{} && (w.loss > 0 || w.faults != [2]fault{} && (w.differ != alike || w.serving().unsure)):
		return nil // the last retransmission or the RST was lost, and the other server may have nothing to retransmit
	case c.ended == 0 && w.faults != [2]fault{} && w.differ != alike && w.second != nil && w.second.conn.state != connOpen:
		return nil // the client's challenge ACK, the answer to the reset, went to the gateway that has failed
	case c.trouble == "timeout" && (w.young || w.loss > 0 || w.away != [3]span{} && w.faults != [2]fault{}):
		return nil // the second gateway only knew the previous connection from this port, or all SYNs were lost
	case c.ended == 0 && (w.loss > 0 || w.away != [3]span{}) && w.servers[w.primary^1].orphan && w.servers[w.primary^1].timedOut:
		return nil // the program has closed the socket, so the backup retransmits only 8 times, also while the plane waits for the primary
	case c.ended == 0:
		return fmt.Errorf("the client hangs; directly it is served in %d ms", best)
	case c.trouble != "" && (w.outage || (w.faults != [2]fault{} || w.astray) && (w.differ != alike && !w.between || w.serving().uncompared())):
		return nil // the other server was slow after the outage and was dropped, or the answers differ or were not compared
	case c.trouble != "":
		return fmt.Errorf("%s after %d ms; directly the client is served in %d ms", c.trouble, c.ended, best)
	case c.took() > w.limit(best):
		return fmt.Errorf("late: %d ms; directly %d ms", c.took(), best)
	}
	return nil
}

// limit returns how long a client may need if a direct connection needs the given time.
func (w *world) limit(direct int64) int64 {
	for _, s := range w.away {
		if w.client.ended > s.from {
			direct = max(direct, s.to)
		}
	}
	if w.ending == clientAborts { // on a direct connection, a server's FIN may have come first
		direct = max(direct, w.abortAt*int64(w.connections))
	}
	limit := 2*direct + grace
	if w.processAway != (span{}) { // each connection must detect a silent server by itself: three probes at growing intervals
		limit = 2*limit + int64(w.connections)*3000
	}
	if w.loss == 0 && w.faults[leg0].kind+w.faults[leg1].kind == refuses {
		limit = 2*direct + 1000*int64(w.connections+1) // a refusal is a valid result; late SYNs delay the next connection
	}
	if w.readEvery > 0 {
		limit *= 4 // Linux rounds small windows up, so a direct connection may have been faster
	}
	if w.away != [3]span{} {
		limit *= 4 // after an outage the next retransmission comes late
	}
	for _, f := range w.faults {
		if f.kind == cutOff && w.differ != alike && w.client.ended > f.at+f.lasts { // a direct client may have been served just before
			limit += 2 * f.lasts
		}
		if f.kind == slow || f.kind == stalls || f.kind == hangs { // the leg is dropped at the first retransmission after the lag limit
			limit += int64(w.connections*len(w.exchanges)) * 2 * (lagLimit + rtoMin)
		}
	}
	if w.second != nil { // the second gateway must detect lagging servers by itself, and retransmissions become rarer
		limit = 3*limit + grace
	}
	return limit
}

// shortest returns a lower bound for the time of all connections.
func (s *schedule) shortest() int64 {
	sum := int64(0)
	for _, e := range s.exchanges {
		sum += e.pause
		if !s.pipelined {
			sum += int64(e.parts-1) * e.every
		}
	}
	return sum*int64(s.connections) + s.gap*int64(s.connections-1)
}
