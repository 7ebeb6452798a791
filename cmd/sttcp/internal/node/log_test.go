package node

import (
	"bufio"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/e2e/bubble"
)

// TestLogThatNobodyReads checks that a log without a reader does not block, and that a later reader
// gets all lines that were not dropped, in order.
func TestLogThatNobodyReads(t *testing.T) { bubble.Test(t, testLogThatNobodyReads) }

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

// TestBatchesThatNobodyReads checks that surplus lines of the request log are counted, and leave room for other lines.
func TestBatchesThatNobodyReads(t *testing.T) {
	r, to := io.Pipe()
	defer r.Close()
	w := NewLogWriter(to)
	defer close(w.waiting)
	for range maxBatches + maxWaiting {
		w.WriteBatch([]byte("one\ntwo\n"))
	}
	fmt.Fprintln(w, "a warning")
	if w.Lost() != 2*maxWaiting {
		t.Errorf("%d lines were lost, want %d", w.Lost(), 2*maxWaiting)
	}
}
