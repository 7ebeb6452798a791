package labtest

import (
	"strings"
	"testing"
)

func TestTail(t *testing.T) {
	long := strings.Repeat("a\nb\n", tailSize)
	for log, want := range map[string]string{
		"first\n" + strings.Repeat("again\n", tailSize) + "last": "first\nagain (4096 times)\nlast\n",
		long: long[len(long)-tailSize:],
	} {
		if got := tail(log); got != want {
			t.Errorf("got %.60q, want %.60q", got, want)
		}
	}
}
