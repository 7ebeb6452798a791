package logsum

import (
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestSums(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var written strings.Builder
		l := New(slog.New(slog.NewTextHandler(&written, nil)))
		expect := func(what, want string) {
			t.Helper()
			l.mu.Lock()
			defer l.mu.Unlock()
			if got := fmt.Sprint(regexp.MustCompile(`to=.*`).FindAllString(written.String(), -1)); got != want {
				t.Errorf("%s: got %s, want %s", what, got, want)
			}
			written.Reset()
		}
		for range 10_000 {
			l.Add(Failovers, "to", "s1")
		}
		time.Sleep(time.Second / 2)
		expect("many at once", "[to=s1 connections=10000]")

		for range 15 {
			l.Add(Failovers, "to", "s1")
			time.Sleep(time.Second)
		}
		expect("one a second", "[to=s1 connections=1 to=s1 connections=1 to=s1 connections=1 to=s1 connections=7]")

		l.Add(Failovers, "to", "s2")
		time.Sleep(time.Second / 2)
		expect("other attributes", "[to=s2 connections=1]")

		l.Flush()
		expect("the rest", "[to=s1 connections=5]")

		time.Sleep(time.Minute)
		l.Add(Failovers, "to", "s1")
		time.Sleep(time.Second / 2)
		expect("after a rest", "[to=s1 connections=1]")

		for i := range 3 {
			l.Add(Failovers, "to", "s3", "header", SampleValue(fmt.Sprint("X-", i)))
		}
		time.Sleep(time.Second / 2)
		expect("values of connections", "[to=s3 header=X-0 connections=3]")
	})
}
