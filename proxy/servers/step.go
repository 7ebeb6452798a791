package servers

import (
	"slices"
	"time"
)

// step is the event or command that the group is handling. All parts read its time, and add their effects to it.
type step struct {
	now     time.Time
	effects []Effect
}

func (s *step) emit(e Effect) { s.effects = append(s.effects, e) }

// emitOnce emits an effect unless an equal effect is waiting to be taken.
func (s *step) emitOnce(e Effect) {
	if !slices.Contains(s.effects, e) {
		s.emit(e)
	}
}

// take removes the effects so far, and returns them.
func (s *step) take() []Effect {
	effects := s.effects
	s.effects = nil
	return effects
}
