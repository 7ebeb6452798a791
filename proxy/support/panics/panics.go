// Package panics keeps a bug in a parser from crashing the whole process. Code that handles the bytes of one client or server
// defers Contain, and specifies how to give up on that connection after a panic.
//
// The logger and the counter are process-wide. All functions may be called concurrently.
package panics

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"
)

// Message is the log message of a contained panic.
const Message = "a bug caused a panic, which was contained; please report it"

// ErrContained is returned by a function whose panic was contained.
var ErrContained = errors.New("a bug in the gateway; see its log")

// logEvery is the minimum time between two log lines, because a client may be able to trigger a panic at will.
const logEvery = 10 * time.Second

var count atomic.Uint64

var report struct {
	sync.Mutex
	log      *slog.Logger // nil: panics are not contained
	loggedAt time.Time
}

// LogTo makes Contain recover from panics and log them to log. Without a log, a panic crashes the process as usual, so that
// tests and fuzzers notice it.
func LogTo(log *slog.Logger) {
	report.Lock()
	defer report.Unlock()
	report.log = log
	report.loggedAt = time.Time{}
}

// Contain recovers from a panic, logs and counts it, and then calls giveUp. Contain works only if it is itself the deferred
// function.
func Contain(giveUp func()) {
	if cause := recover(); cause != nil {
		logOrRepeat(cause)
		count.Add(1)
		giveUp()
	}
}

func logOrRepeat(cause any) {
	report.Lock()
	defer report.Unlock()
	if report.log == nil {
		panic(cause)
	}
	if time.Since(report.loggedAt) < logEvery {
		return
	}
	report.loggedAt = time.Now()
	if _, isOfRuntime := cause.(runtime.Error); !isOfRuntime {
		cause = fmt.Sprintf("a value of type %T", cause) // the value may contain payload
	}
	report.log.Error(Message, "panic", cause, "stack", string(debug.Stack()))
}

// Count returns the number of contained panics.
func Count() uint64 { return count.Load() }

// Add counts panics that a child process has contained.
func Add(n uint64) { count.Add(n) }

// TakeCount returns the number of panics since its last call, for a child process that reports them to its parent.
func TakeCount() uint64 { return count.Swap(0) }
