package health

// upDownState is whether a server is considered up or down.
type upDownState uint8

const (
	guessedUp   upDownState = iota // nothing is known, so the first check decides
	up                             // Fall failed checks in a row make it down
	guessedDown                    // one passed check marks it up; Fall failed checks mark it down
	down                           // Rise passed checks in a row make it up
)

func (s upDownState) isDown() bool { return s == guessedDown || s == down }

// riseFallCounter turns the results of a server's checks into its state.
type riseFallCounter struct {
	state     upDownState
	good, bad int // consecutive regular checks that have passed or failed
}

// add counts a check. It returns true if the server's state (up or down) agrees with the result. A check that CheckNow
// requested does not count towards Rise or Fall, but resets the opposite count.
func (c *riseFallCounter) add(cfg Config, ok, regular bool) bool {
	n := 0
	if regular {
		n = 1
	}
	if ok {
		c.good += n
		c.bad = 0
	} else {
		c.good = 0
		c.bad += n
	}
	switch {
	case ok && (c.state != down || c.good >= cfg.Rise):
		c.state = up
	case !ok && (c.state == guessedUp || c.bad >= cfg.Fall):
		c.state = down
	}
	return c.state.isDown() != ok
}
