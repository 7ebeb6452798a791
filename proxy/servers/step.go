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

func (s *currentEvent) emit(e Effect) { s.effects = append(s.effects, e) }

// emitOnce emits an effect unless an equal effect is waiting to be taken.
func (s *currentEvent) emitOnce(e Effect) {
	if !slices.Contains(s.effects, e) {
		s.emit(e)
	}
}

// take removes and returns the effects emitted so far.
func (s *currentEvent) take() []Effect {
	effects := s.effects
	s.effects = nil
	return effects
}
