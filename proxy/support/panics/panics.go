// Package panics keeps a defect in a parser from ending the whole process. Code that handles the bytes of one client or one
// server defers Contain, and says what a panic costs that connection.
//
// The log and the count belong to the process, like the panic. All functions may be called concurrently.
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
const Message = "a defect has caused a panic, which was contained; please report it"

// ErrContained is the error of a function that has panicked.
var ErrContained = errors.New("a defect of the gateway; see its log")

// logEvery is the minimum time between two log lines, because a client may be able to repeat a panic at will.
const logEvery = 10 * time.Second

var count atomic.Uint64

var report struct {
	sync.Mutex
	log      *slog.Logger // nil: panics are not contained
	loggedAt time.Time
}

// LogTo makes Contain stop panics, and log them to log. Without a log, a panic ends the process as usual, so that tests and
// fuzzers notice it.
func LogTo(log *slog.Logger) {
	report.Lock()
	defer report.Unlock()
	report.log = log
	report.loggedAt = time.Time{}
}

// Contain stops a panic, logs and counts it, and then calls giveUp. Contain works only if it is itself the deferred function.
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
