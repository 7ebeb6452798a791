package servers

import (
	"slices"
	"time"
)

// currentEvent is the event or command that the group is handling. All components read the time from it and add their effects
// to it.
type currentEvent struct {
	now     time.Time
	effects []Effect
}

func (c *currentEvent) emit(e Effect) { c.effects = append(c.effects, e) }

// emitOnce emits an effect unless an equal effect is waiting to be taken.
func (c *currentEvent) emitOnce(e Effect) {
	if !slices.Contains(c.effects, e) {
		c.emit(e)
	}
}

// take removes and returns the effects emitted so far.
func (c *currentEvent) take() []Effect {
	effects := c.effects
	c.effects = nil
	return effects
}
