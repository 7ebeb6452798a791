package resume

import (
	"testing"
	"time"
)

// A slow export gets the time to finish, but the client of a live feed gets its error early.
func TestTooSlow(t *testing.T) {
	for name, c := range map[string]struct {
		took          time.Duration
		repeated, all int64
		want          bool
	}{
		"a feed, at first":              {2 * time.Second, 20, 150, false},
		"a feed":                        {3 * time.Second, 30, 150, true},
		"an export of 4.5 s":            {4 * time.Second, 400, 450, false},
		"a feed that began with a list": {5 * time.Second, 999, 1000, true},
		"a large export":                {9 * time.Second, 8 * feedRate, 100 * feedRate, false},
	} {
		if got := isTooSlow(c.took, c.repeated, c.all); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
