package controller

import "time"

// pausePerService determines the shortest time between two decisions that health checks cause in a group. A decision takes
// about a thirtieth of it.
const pausePerService = 400 * time.Microsecond

// checkBatch lets a group decide once for the results of many health checks. The death of a machine fails the checks of all its
// services, and each decision visits all of them, so the cost would otherwise grow with the square of their number. The first result
// after a quiet time is never delayed. The methods run in the loop.
type checkBatch struct {
	loop   *loop
	pause  time.Duration
	decide func()

	hasResults bool // the group's state machine has recorded results, and has not decided yet
	isDeciding bool // decide is running
	decidedAt  time.Time
}

func newCheckBatch(loop *loop, services int, decide func()) *checkBatch {
	return &checkBatch{loop: loop, pause: time.Duration(services-1) * pausePerService, decide: decide}
}

// add notes that the state machine has recorded a result, and decides now or at the end of the pause.
func (b *checkBatch) add() {
	isScheduled := b.hasResults
	b.hasResults = true
	switch rest := b.pause - time.Since(b.decidedAt); {
	case rest <= 0:
		b.flush()
	case !isScheduled:
		time.AfterFunc(rest, func() { b.loop.post(b.flush) })
	}
}

// flush decides now, if any result is waiting.
func (b *checkBatch) flush() {
	if !b.hasResults {
		return
	}
	b.hasResults = false
	b.isDeciding = true
	b.decide()
	b.isDeciding = false
	b.decidedAt = time.Now()
}

// drop forgets the results, because the state machine is being replaced. The next checks repeat them.
func (b *checkBatch) drop() { b.hasResults = false }
