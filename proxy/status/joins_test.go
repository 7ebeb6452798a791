package status

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/catalog"
	"sttcp/proxy/join"
)

func TestJoinLogSumsUp(t *testing.T) {
	var l JoinLog
	s1 := catalog.Server{ID: 7, Server: configs.Server{Name: "s1"}}
	services := []*catalog.Service{{ID: 1, Name: "db", Servers: []catalog.Server{s1}}}
	began := time.Now()
	check := func(after time.Duration, want string) {
		t.Helper()
		var log strings.Builder
		l.write(slog.New(slog.NewTextHandler(&log, nil)), services, began.Add(after))
		if got := log.String(); !strings.Contains(got, want) || strings.Count(got, "\n") != min(len(want), 1) {
			t.Errorf("after %v: got %q, want %q", after, got, want)
		}
	}
	joined := join.Result{Service: 1, Server: 7}
	l.Add(joined)
	l.Add(joined)
	check(0, `msg="server joined connections" service=db server=s1 connections=2`)
	l.Add(joined)
	l.Add(join.Result{Service: 1, Server: 7, Failure: join.ServerRefuses})
	check(time.Second, `msg="joins failed" service=db server=s1 joins=1 reason=refused`)
	check(joinLogEvery, "connections=1")
	check(time.Hour, "")
}
