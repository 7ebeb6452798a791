package controller

import (
	"testing"
	"testing/synctest"
	"time"
)

// A standby must keep a break of its watch only if the active gateway may not have lived to see the same restart.
func TestBreakIsLeftToServingGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h peerLiveness
		want := func(when string, brokeAt time.Time, isSettled bool) {
			t.Helper()
			if got := h.wasServedAfter(brokeAt); got != isSettled {
				t.Errorf("%s: got %t", when, got)
			}
		}
		early := time.Now()
		time.Sleep(time.Minute)
		want("no gateway has served", early, false)
		h.recordServing(true)
		want("a gateway has just begun", early, false)
		time.Sleep(time.Minute)
		want("a gateway serves", early, true)
		late := time.Now()
		time.Sleep(time.Second)
		h.recordServing(false)
		time.Sleep(time.Minute)
		want("it has died much later", early, true)
		want("it has died a second later", late, false)
	})
}
