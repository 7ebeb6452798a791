package node

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"sttcp/configs"
	"sttcp/proxy/support/clientnet"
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
	// The queue's limits. A write contains one line, or a batch of the request log.
	maxWaiting, maxWaitingBytes = 10_000, 32 << 20
	// With more than this in the queue, the reader is behind. Until it has caught up, clients share linesWhileBehind, which leaves
	// room for warnings.
	behindWrites, behindBytes = maxWaiting / 2, maxWaitingBytes / 4
	linesWhileBehind          = 4000

	flushTime = 200 * time.Millisecond // maximum duration of Flush; during a reload, new clients must wait for it
)

// LogWriter writes a log in the background, so that a slow reader of the log does not delay the
// gateway. It drops lines when its queue is full.
type LogWriter struct {
	Shortages *clientnet.Shortages // records clientnet.Log when a line is dropped

	waiting      chan func() // each function writes lines, or signals that Flush is done
	waitingBytes atomic.Int64
	to           io.Writer
	lost         atomic.Uint64

	mu    sync.Mutex // guards quota
	quota clientnet.Quota
}

// NewLogWriter returns a LogWriter that writes to w until the daemon exits.
func NewLogWriter(w io.Writer) *LogWriter {
	l := &LogWriter{
		Shortages: clientnet.NewShortages(slog.New(slog.DiscardHandler)),
		waiting:   make(chan func(), maxWaiting), to: w, quota: clientnet.Quota{Size: linesWhileBehind},
	}
	go func() {
		for write := range l.waiting {
			write()
		}
	}()
	return l
}

// Write queues whole lines for a single write. It never returns an error.
func (l *LogWriter) Write(lines []byte) (int, error) {
	if l.waitingBytes.Add(int64(len(lines))) <= maxWaitingBytes {
		kept := bytes.Clone(lines)
		write := func() {
			n, _ := l.to.Write(kept)
			l.endWrite(kept, n)
		}
		select {
		case l.waiting <- write:
			return len(lines), nil
		default:
		}
	}
	l.endWrite(lines, 0)
	l.Shortages.Record(clientnet.Log, clientnet.ID{})
	return len(lines), nil
}

func (l *LogWriter) endWrite(lines []byte, written int) {
	l.waitingBytes.Add(-int64(len(lines)))
	l.lost.Add(uint64(bytes.Count(lines[written:], []byte("\n"))))
}

// Admits reports whether the queue has room for a line about the client at the given address and port. If not, the line is counted as lost.
func (l *LogWriter) Admits(client string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.waiting) <= behindWrites && l.waitingBytes.Load() <= behindBytes {
		l.quota.Reset()
		return true
	}
	address, _ := netip.ParseAddrPort(client) // unknown clients are treated as one client network
	from := clientnet.Of(address.Addr())
	if l.quota.Take(from) {
		return true
	}
	l.lost.Add(1)
	l.Shortages.Record(clientnet.Log, l.quota.Heaviest())
	return false
}

// ForClients returns a logger that drops a record unless Admits accepts its attribute "client". log must write to l.
func (l *LogWriter) ForClients(log *slog.Logger) *slog.Logger {
	return slog.New(clientHandler{log.Handler(), l})
}

type clientHandler struct {
	slog.Handler
	writer *LogWriter
}

func (h clientHandler) Handle(ctx context.Context, record slog.Record) error {
	for attr := range record.Attrs {
		if attr.Key == "client" && !h.writer.Admits(attr.Value.String()) {
			return nil
		}
	}
	return h.Handler.Handle(ctx, record)
}

// Lost returns the number of dropped lines.
func (l *LogWriter) Lost() uint64 { return l.lost.Load() }

// Flush waits up to flushTime until all queued lines are written. Call it before the daemon exits.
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
