package compare

import (
	"testing"
	"time"
)

func TestBacklogIsAbandoned(t *testing.T) {
	now := time.Unix(1000, 0)
	b := NewRetransmitBuffer(0)
	b.Add(0, make([]byte, 100))
	b.IsAbandoned(now)
	b.Acked(1)
	if b.IsAbandoned(now.Add(2 * backlogTimeout)) {
		t.Error("it is abandoned after an acknowledgement")
	}
	if !b.IsAbandoned(now.Add(4 * backlogTimeout)) {
		t.Error("it waits for ever")
	}
}
