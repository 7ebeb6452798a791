package node

import (
	"bytes"
	"io"
	"log/slog"
	"sync/atomic"
	"time"

	"sttcp/configs"
)

// NewLogger returns a logger that writes to w, with the level and format of a checked configuration.
func NewLogger(cfg configs.Log, w io.Writer) *slog.Logger {
	var level slog.Level
	_ = level.UnmarshalText([]byte(cfg.Level)) // the configuration has been checked
	o := &slog.HandlerOptions{Level: level}
	if cfg.Format == configs.LogJSON {
		return slog.New(slog.NewJSONHandler(w, o))
	}
	return slog.New(slog.NewTextHandler(w, o))
}

const (
	maxWaiting = 10_000                 // lines that wait to be written
	maxBatches = 128                    // batches of the request log that wait; about 8 MiB
	flushTime  = 200 * time.Millisecond // maximum duration of Flush; during a reload, new clients must wait for it
)

// LogWriter writes a log in the background, so that a slow reader of the log does not delay the
// gateway. It drops lines when its queue is full.
type LogWriter struct {
	waiting chan func() // each function writes a line, or signals that Flush is done
	to      io.Writer
	lost    atomic.Uint64
	batches atomic.Int32 // in waiting
}

// NewLogWriter returns a LogWriter that writes to w until the daemon ends.
func NewLogWriter(w io.Writer) *LogWriter {
	l := &LogWriter{waiting: make(chan func(), maxWaiting), to: w}
	go func() {
		for write := range l.waiting {
			write()
		}
	}()
	return l
}

// Write queues a line. It never returns an error.
func (l *LogWriter) Write(line []byte) (int, error) {
	line = bytes.Clone(line)
	select {
	case l.waiting <- func() { _, _ = l.to.Write(line) }:
	default:
		l.lost.Add(1)
	}
	return len(line), nil
}

// WriteBatch queues lines of the request log for a single write. Batches may fill only a small part of the queue, so that they
// do not displace a warning.
func (l *LogWriter) WriteBatch(lines []byte) {
	if l.batches.Add(1) <= maxBatches {
		kept := bytes.Clone(lines)
		write := func() {
			n, _ := l.to.Write(kept)
			l.endBatch(kept[n:])
		}
		select {
		case l.waiting <- write:
			return
		default:
		}
	}
	l.endBatch(lines)
}

func (l *LogWriter) endBatch(unwritten []byte) {
	l.batches.Add(-1)
	l.lost.Add(uint64(bytes.Count(unwritten, []byte("\n"))))
}

// Lost returns the number of dropped lines.
func (l *LogWriter) Lost() uint64 { return l.lost.Load() }

// Flush waits up to flushTime until all queued lines are written. Call it before the daemon ends.
func (l *LogWriter) Flush() {
	limit, written := time.After(flushTime), make(chan struct{})
	select {
	case l.waiting <- func() { close(written) }:
	case <-limit:
		return
	}
	select {
	case <-written:
	case <-limit:
	}
}
