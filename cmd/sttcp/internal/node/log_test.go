package node

import (
	"bufio"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/configs"
	"sttcp/proxy/support/requestlog"
)

// TestLogThatNobodyReads checks that a log without a reader does not block, and that a later reader
// gets all lines that were not dropped, in order.
func TestLogThatNobodyReads(t *testing.T) { synctest.Test(t, testLogThatNobodyReads) }

func testLogThatNobodyReads(t *testing.T) {
	r, to := io.Pipe()
	defer r.Close()
	w := NewLogWriter(to)
	const lines = 30000 // more than maxWaiting
	for i := range lines {
		fmt.Fprintf(w, "%099d\n", i)
		if i == 0 {
			synctest.Wait() // until the writer blocks; if it started later, it would make room after the first drops
		}
	}
	start := time.Now()
	w.Flush()
	if took := time.Since(start); took < flushTime || took > 10*flushTime {
		t.Errorf("Flush waits %v for a log that nobody reads", took)
	}
	if w.Lost() == 0 {
		t.Error("no line was dropped")
	}
	in := bufio.NewScanner(r)
	for i := range lines - int(w.Lost()) {
		if in.Scan(); in.Text() != fmt.Sprintf("%099d", i) {
			t.Fatalf("line %d is %q", i, in.Text())
		}
	}
	fmt.Fprintln(w, "the next one")
	w.Flush()
	if in.Scan(); in.Text() != "the next one" {
		t.Errorf("then it says %q", in.Text())
	}
	close(w.waiting) // ends the writer's goroutine
}

// While nobody reads the log, one client's lines must leave room for those of another client, and for warnings.
func TestFloodOfLinesDisplacesItself(t *testing.T) {
	cfg := configs.Log{Level: "info", Requests: true}
	for _, flooded := range []string{"connections", "requests"} {
		r, to := io.Pipe()
		w := NewLogWriter(to)
		ends, requests := w.ForClients(NewLogger(cfg, w)), requestlog.New(cfg, w)
		path := strings.Repeat("/", requestlog.MaxPath)
		add := map[string]func(client string){
			"connections": func(client string) { ends.Info("connection ended", "client", client) },
			"requests":    func(client string) { requests.Add(&requestlog.Line{Client: client, Path: path}) },
		}
		for i := range maxWaitingBytes / len(path) {
			add[flooded](fmt.Sprintf("[2001:db8::%x]:1000", i))
		}
		lost := w.Lost()
		add["connections"]("10.0.0.1:1000")
		add["requests"]("10.0.0.1:1000")
		requests.Flush()
		fmt.Fprintln(w, "a warning")
		if lost == 0 || w.Lost() != lost {
			t.Errorf("%s: the flood has lost %d lines, and the others %d", flooded, lost, w.Lost()-lost)
		}
		if got := w.Shortages.Recent(); len(got) != 1 || got[0].Heaviest.String() != "2001:db8::/64" {
			t.Errorf("%s: the shortages are %v", flooded, got)
		}
		close(w.waiting)
		_ = r.Close()
	}
}
