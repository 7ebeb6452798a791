package login

import (
	"net/netip"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"sttcp/proxy/support/clientnet"
)

func TestGuessesAreRegainedAndForgotten(t *testing.T) {
	now := time.Unix(1e9, 0)
	g := passwordLimiter{now: func() time.Time { return now }, guesses: map[clientnet.ID]*rate.Limiter{}}
	takeAll := func(address string) (count int) {
		for count < 1000 && g.tryTake(clientnet.Of(netip.MustParseAddr(address))) {
			count++
		}
		return count
	}
	for _, c := range []struct {
		after   time.Duration
		address string
		want    int
	}{
		{0, "192.0.2.1", guessBurst},
		{0, "192.0.2.2", guessBurst},
		{0, "2001:db8::1", guessBurst},
		{0, "2001:db8::2", 0},
		{0, "2001:db8:0:1::1", guessBurst},
		{2 * guessEvery, "192.0.2.1", 2},
		{time.Hour, "192.0.2.1", guessBurst},
	} {
		now = now.Add(c.after)
		if got := takeAll(c.address); got != c.want {
			t.Errorf("%s has %d guesses after %v, want %d", c.address, got, c.after, c.want)
		}
	}
	if len(g.guesses) != 1 {
		t.Errorf("%d origins are stored, want only the recent one", len(g.guesses))
	}
}
