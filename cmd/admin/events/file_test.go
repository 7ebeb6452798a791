package events

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/takeover/statefile"
)

// daemon is the buffer of a daemon that has logged "start", and then begun to keep its events.
type daemon struct {
	*Buffer
	*slog.Logger
	stop func() error
}

func start(t *testing.T, path string) daemon {
	t.Helper()
	p := daemon{Buffer: NewBuffer()}
	p.Logger = slog.New(p.Buffer.Handler())
	p.Info("start")
	var err error
	if p.stop, err = p.Keep(path); err != nil {
		t.Fatal(err)
	}
	return p
}

func (d daemon) mustStop(t *testing.T) {
	t.Helper()
	if err := d.stop(); err != nil {
		t.Fatal(err)
	}
}

func (d daemon) expect(t *testing.T, since Cursor, want string) {
	t.Helper()
	if page := d.Since(since); fmt.Sprint(messages(page)) != want || page.Missed != 0 {
		t.Errorf("since %+v: got %v and %d missed, want %s", since, messages(page), page.Missed, want)
	}
}

func TestEventsOutliveDaemons(t *testing.T) {
	path := filepath.Join(t.TempDir(), "events")
	first := start(t, path)
	read := first.Since(Cursor{}).Cursor
	first.Info("stop")
	first.mustStop(t)
	start(t, path).mustStop(t)
	third := start(t, path)
	defer third.mustStop(t)
	third.expect(t, Cursor{}, "[1start 2stop 3start 4start]")
	third.expect(t, read, "[2stop 3start 4start]")
}

func TestFileOfLaterBuild(t *testing.T) {
	path := filepath.Join(t.TempDir(), "events")
	start(t, path).mustStop(t)
	file, err := statefile.OpenSized(path, fileSlot)
	if err != nil {
		t.Fatal(err)
	}
	later := bytes.ReplaceAll(file.Content(), []byte(`{"`), []byte(`{"added":"","`))
	if err := errors.Join(file.Write(later), file.Close()); err != nil {
		t.Fatal(err)
	}
	second := start(t, path)
	defer second.mustStop(t)
	second.expect(t, Cursor{}, "[1start 2start]")
}

// TestKilledDaemon checks that a client gets all events of the next daemon, although it has read others with their numbers.
func TestKilledDaemon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path, atKill := filepath.Join(t.TempDir(), "events"), t.TempDir()
		first := start(t, path)
		defer first.mustStop(t)
		first.Info("written")
		time.Sleep(10 * saveAfter)
		first.Info("lost")
		if err := os.CopyFS(atKill, os.DirFS(filepath.Dir(path))); err != nil {
			t.Fatal(err)
		}
		second := start(t, filepath.Join(atKill, "events"))
		defer second.mustStop(t)
		second.expect(t, Cursor{}, "[1start 2written 3start]")
		second.expect(t, first.Since(Cursor{}).Cursor, "[3start]")
	})
}

func TestFullFileKeepsTheNewest(t *testing.T) {
	path := filepath.Join(t.TempDir(), "events")
	first := start(t, path)
	read := first.Since(Cursor{}).Cursor
	for range maxEvents {
		first.Info(strings.Repeat("x", maxText))
	}
	first.mustStop(t)
	second := start(t, path)
	defer second.mustStop(t)
	page := second.Since(read)
	n := uint64(len(page.Events))
	if n < maxEvents/4 || page.Missed+n != maxEvents+1 || page.Events[0].Seq != page.Missed+2 {
		t.Errorf("%d events from number %d, and %d missed", n, page.Events[0].Seq, page.Missed)
	}
}
