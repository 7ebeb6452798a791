package lab

import (
	"testing"
	"time"
)

// frameFrom returns a frame from a port that takes a millisecond at 8 Mbit/s.
func frameFrom(port byte) []byte {
	data := make([]byte, virtioHeader+1000)
	data[virtioHeader+35] = port
	return data
}

func TestEachConnectionHasBoundedQueue(t *testing.T) {
	r, now := newRelay(Path{Delay: time.Second, Mbits: 8}, nil, nil), time.Now()
	for range 100 {
		r.hold(frameFrom(1), now)
		r.hold(frameFrom(2), now)
	}
	if want := 2 * int(1+maxQueueTime.Milliseconds()); len(r.held) != want {
		t.Errorf("the relay holds %d frames, want %d", len(r.held), want)
	}
	for i, f := range r.held {
		if got, want := f.due.Sub(now), time.Second+time.Duration(1+i/2)*time.Millisecond; got != want {
			t.Fatalf("frame %d is due after %v, want %v", i, got, want)
		}
	}
}

func TestReorderedFrameIsOvertaken(t *testing.T) {
	r, now := newRelay(Path{Reordering: 100}, nil, nil), time.Now()
	r.hold(frameFrom(1), now)
	r.hold(frameFrom(1)[:maxBareFrame], now.Add(time.Millisecond))
	if len(r.held[0].data) != maxBareFrame {
		t.Error("the frames have kept their order")
	}
}

func TestFramesOfBatchArriveTogether(t *testing.T) {
	r, now := newRelay(Path{Batch: time.Second}, nil, nil), time.Unix(7, 0)
	r.hold(frameFrom(1), now)
	r.hold(frameFrom(2), now.Add(time.Millisecond))
	for i, f := range r.held {
		if wait := f.due.Sub(now); wait != time.Second {
			t.Errorf("frame %d is due after %v", i, wait)
		}
	}
}
