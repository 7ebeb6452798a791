// Package requestlog writes a line for each HTTP request and each FTP transfer (key log.requests).
//
// A busy gateway handles 100,000 requests a second, so this package formats the lines without slog and without allocations, and
// writes them in batches. The lines look like those of slog, and their fields have the names of nginx's variables.
package requestlog

import (
	"cmp"
	"io"
	"sync"
	"time"

	"sttcp/configs"
)

// A batch is written when it reaches batchSize bytes, or after batchTime.
const batchSize, batchTime = 64 << 10, 100 * time.Millisecond

// MaxPath is the number of bytes at which the callers truncate a path.
const MaxPath = 1024

// Unknown is the value of a size or time that is omitted from the line.
const Unknown = -1

// Outcome indicates whether the whole response passed through the gateway.
type Outcome string

// The values of Outcome.
const (
	Complete   Outcome = "complete"
	Incomplete Outcome = "incomplete"
	UntilClose Outcome = "until_close" // the response has no length, so nobody can tell whether it was cut short
	Unfollowed Outcome = "unknown"     // the gateway stopped tracking the connection
)

// Line describes a request. Empty strings appear as "-".
type Line struct {
	Service, Client, Server string
	Method, Path            string
	Status                  int           // 0: there was no final response
	Bytes                   int64         // to the client; with IsUpload: from the client
	FirstByte, LastByte     time.Duration // since the request
	Outcome                 Outcome
	IsUpload                bool
	WasRetried              bool   // the gateway retried the request
	WasResumed              bool   // a second server continued the response
	Refusal                 string // the reply to a failed FTP upload; only the connection log shows it
}

// Sink receives the lines of a Log. Its methods must not block.
type Sink interface {
	io.Writer
	// Admits reports whether there is room for a line about a client.
	Admits(client string) bool
}

// Log collects lines. Its methods may be called concurrently, and never wait for the log's reader.
type Log struct {
	sink Sink

	mu    sync.Mutex // guards the fields below
	batch encoder
	timer *time.Timer // calls Flush
}

// New returns a Log, or nil if request logging is disabled.
func New(cfg configs.Log, sink Sink) *Log {
	if !cfg.Requests {
		return nil
	}
	return &Log{sink: sink, batch: encoder{isJSON: cfg.Format == configs.LogJSON}}
}

// Add logs a request.
func (l *Log) Add(line *Line) {
	if !l.sink.Admits(line.Client) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.batch.out) == 0 {
		l.timer = time.AfterFunc(batchTime, l.Flush)
	}
	line.encode(&l.batch)
	if len(l.batch.out) >= batchSize {
		l.writeBatch()
	}
}

// Flush writes all pending lines. Call it before the daemon exits.
func (l *Log) Flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.batch.out) > 0 {
		l.writeBatch()
	}
}

func (l *Log) writeBatch() {
	l.timer.Stop()
	_, _ = l.sink.Write(l.batch.out) // the sink counts lost lines
	l.batch.out = l.batch.out[:0]
}

func (line *Line) encode(e *encoder) {
	e.begin(time.Now())
	e.text("service", line.Service)
	e.text("client", cmp.Or(line.Client, "-"))
	e.text("server", cmp.Or(line.Server, "-"))
	e.text("request_method", cmp.Or(line.Method, "-"))
	e.text("uri", cmp.Or(line.Path, "-"))
	e.number("status", int64(line.Status))
	e.text("outcome", string(line.Outcome))
	if line.IsUpload {
		e.number("bytes_received", line.Bytes)
	} else {
		e.number("bytes_sent", line.Bytes)
	}
	e.seconds("upstream_first_byte_time", line.FirstByte)
	e.seconds("request_time", line.LastByte)
	e.flag("retried", line.WasRetried)
	e.flag("resumed", line.WasResumed)
	e.end()
}
