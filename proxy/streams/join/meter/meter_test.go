package meter

import (
	"testing"
	"time"

	"sttcp/proxy/types/conn"
)

const firstByte = 1<<32 - 20 // the numbers wrap around within the first request

func part(from, to int) conn.Segment {
	return conn.Segment{Seq: firstByte + uint32(from), Data: make([]byte, to-from)}
}

func TestHeldRequestKeepsItsArrival(t *testing.T) {
	var d holdDelay
	for _, step := range []struct {
		kind     conn.TapKind
		segment  conn.Segment
		at, want time.Duration
	}{
		{conn.TapHeld, part(0, 10), 1, 1},
		{conn.TapHeld, part(10, 30), 2, 2},
		{conn.TapHeld, part(0, 10), 3, 3}, // a retransmission
		{conn.TapRequest, part(0, 10), 4, 1},
		{conn.TapResponse, part(0, 10), 5, 5},
		{conn.TapRequest, part(10, 30), 6, 1},
		{conn.TapRequest, part(30, 40), 7, 7},
		{conn.TapHeld, part(40, 50), 8, 8},
		{conn.TapRequest, part(40, 50), 9, 8},
	} {
		tap := conn.Tap{Kind: step.kind, Segment: step.segment, Time: step.at, Acked: [2]uint32{firstByte}}
		if got := d.arrivalOf(&tap); got != step.want {
			t.Errorf("the bytes of the tap at %d have arrived at %d, want %d", step.at, got, step.want)
		}
	}
}
