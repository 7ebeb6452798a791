//go:build cgo

package model

import (
	"math/rand/v2"
	"slices"
)

// Random schedules seldom let a gateway die at a moment at which its successor could be misled. The schedules in this file are
// steered at these moments.

// crashAt returns a takeover in which the first gateway stops at a time, and all routes move 300 ms later.
func crashAt(at int64) takeover { return takeover{at, true, [3]int64{at + 300, at + 300, at + 300}} }

// forever is longer than each run.
const forever = 1 << 40

// newCalmSchedule returns a schedule with one connection, two legs and no faults. The backup may be slower than the primary, and
// the responses are equal apart from masked text.
func newCalmSchedule(seed uint64, r *rand.Rand) schedule {
	s := newSchedule(seed)
	s.legs, s.connections, s.attacks, s.greetingDiffers = 3, 1, 0, alike
	s.faults, s.away, s.daemonAway, s.frozen = [2]fault{}, [3]span{}, span{}, span{}
	s.delay[s.primary], s.delay[s.primary^1] = 0, oneOf[int64](r, 0, 3, 30, 100, 400)
	for i := range s.exchanges {
		s.exchanges[i].differs = alike
	}
	return s
}

// planCrash lets the gateway die at a time, and the primary fail so many ms later.
func (s *schedule) planCrash(r *rand.Rand, at, later int64) {
	s.takeover = crashAt(at)
	s.faults[s.primary] = fault{oneOf(r, dies, aborts, cutOff), at + later, forever}
}

// newJointFailureSchedule lets the gateway and the primary fail together, while the connection is in use.
func newJointFailureSchedule(seed uint64) schedule {
	r := rand.New(rand.NewPCG(seed, 6))
	s := newCalmSchedule(seed, r)
	s.planCrash(r, 8+r.Int64N(s.shortest()+100), 0)
	return s
}

// newCrashSchedule lets the gateway die, mostly just after the client has got a byte that the backup has not sent identically.
// The primary fails at the same time or later. The standby may be slow, hung or just started, and the daemon may be away.
func newCrashSchedule(seed uint64) schedule {
	r := rand.New(rand.NewPCG(seed, 7))
	s := newCalmSchedule(seed, r)
	if r.IntN(3) == 0 {
		s.masked, s.maskSpread = true, oneOf(r, 0, 3, 3)
	} else {
		for i := range s.exchanges {
			s.exchanges[i].differs = oneOf(r, alike, otherBytes, otherBytes, otherLength)
		}
	}
	troubleAt := 8 + r.Int64N(s.shortest()+100)
	trouble := span{troubleAt, troubleAt + oneOf[int64](r, 100, 1000, forever)}
	switch r.IntN(6) {
	case 0:
		s.standby.delay = oneOf[int64](r, 20, 100, 300, 700)
	case 1:
		s.standby.absent = trouble
	case 2:
		s.standby.absent = span{0, troubleAt} // it has just started
	case 3:
		s.daemonAway = trouble
	}
	at := troubleAt + upTo(r, 500)
	if moments := s.exposures(); len(moments) > 0 && r.IntN(4) != 0 {
		at = oneOf(r, moments...) + oneOf[int64](r, 0, 1, 1, 2, 5)
	}
	s.planCrash(r, at, oneOf(r, 0, 400+upTo(r, 3000)))
	s.standby.absent.to = min(s.standby.absent.to, at+r.Int64N(300)) // a hung standby cannot take over
	s.daemonAway.to = min(s.daemonAway.to, at+1)                     // the second gateway has a daemon
	return s
}

// exposures plays the schedule without a crash. It returns the times at which the gate has changed, or the client has got the
// first bytes for which the backup could not stand in.
func (s schedule) exposures() (moments []int64) {
	s.takeover = crashAt(longest)
	var status u8
	var wasExposed bool
	s.rehearse(func(p *plane) {
		c, now := &p.conn, p.world.now
		isExposed := !isProtected(c) && c.sent.end != c.client.acked
		isNews := c.gate.status != status || isExposed && !wasExposed
		if phaseOf(c).IsOpen() && isNews && now > 5 && now < longest/2 {
			moments = append(moments, now)
		}
		status, wasExposed = c.gate.status, isExposed
	})
	return moments
}

// The largest shares of the limits, in per cent, where they differ from those of ordinary schedules. A crash schedule kills the
// primary while most responses differ, so many clients must get an error. In both families the backup is often late, so the
// gate is open at the crash, and the successor drops that backup.
var (
	crashShares        = map[string]float64{"backup already lost": 30, "responses differ": 20, "proof prevented": 7, "takeover": 4}
	jointFailureShares = map[string]float64{"backup already lost": 5, "proof prevented": 5, "takeover": 2}
)

// withShares returns a copy of limits in which some have other shares.
func withShares(limits []limit, shares map[string]float64) []limit {
	limits = slices.Clone(limits)
	for i, l := range limits {
		if share, isListed := shares[l.name]; isListed {
			limits[i].share = share
		}
	}
	return limits
}
