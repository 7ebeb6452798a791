package cli

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/cmd/admin/events"
)

// pages is an output that stores each Write as a page, and then calls turn with the number of pages.
type pages struct {
	all  []string
	turn func(n int)
}

func (p *pages) Write(b []byte) (int, error) {
	p.all = append(p.all, string(b))
	p.turn(len(p.all))
	return len(b), nil
}

func madeUpNode(t *testing.T, path string) *admin.Server {
	t.Helper()
	return eventNode(t, path, events.NewBuffer())
}

func eventNode(t *testing.T, path string, b *events.Buffer) *admin.Server {
	t.Helper()
	s, err := admin.Serve(fakeNode{}, admin.Options{Network: "unix", Address: path, Log: slog.New(slog.DiscardHandler), Events: b})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closeNode(t, s) })
	return s
}

func closeNode(t *testing.T, s *admin.Server) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		t.Error(err)
	}
}

// watch runs a command with --watch. After each page it calls the next function of turns. The first
// page after these ends the command.
func watch(t *testing.T, sock string, turns []func(), args ...string) (shown []string, stderr string, code int) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	out := &pages{turn: func(n int) {
		if n <= len(turns) {
			turns[n-1]()
			return
		}
		cancel()
	}}
	var errs bytes.Buffer
	a := &app{out: out, err: &errs, redraw: time.Millisecond, flush: func() {}}
	code = a.run(ctx, append(args, "--watch", "--socket", sock))
	return out.all, errs.String(), code
}

func nothing() {}

func TestWatchShowsPagesUntilInterrupted(t *testing.T) {
	sock := t.TempDir() + "/a.sock"
	madeUpNode(t, sock)
	shown, stderr, code := watch(t, sock, []func(){nothing, nothing}, "servers")
	if code != 0 || stderr != "" || len(shown) != 3 || !strings.HasPrefix(shown[0], "SERVICE ") || shown[1] != shown[0] {
		t.Fatalf("exit status %d, pages %q, stderr %q", code, shown, stderr)
	}
}

func TestWatchEndsWithSignal(t *testing.T) {
	sock := t.TempDir() + "/a.sock"
	madeUpNode(t, sock)
	interrupt := func() {
		if err := unix.Kill(os.Getpid(), unix.SIGINT); err != nil {
			t.Error(err)
		}
	}
	forever := slices.Repeat([]func(){nothing}, 10000)
	forever[1] = interrupt
	shown, _, code := watch(t, sock, forever, "status")
	if code != 0 || len(shown) == len(forever) {
		t.Errorf("exit status %d after %d pages", code, len(shown))
	}
}

// TestWatchEvents checks that each event is printed once, even if the node restarts, and that an
// error is printed once, not each second.
func TestWatchEvents(t *testing.T) {
	sock := t.TempDir() + "/a.sock"
	one, two := events.NewBuffer(), events.NewBuffer()
	add := func(b *events.Buffer, message string) { slog.New(b.Handler()).Info(message) }
	s := eventNode(t, sock, one)
	add(one, "m1")
	away := 0
	shown, stderr, code := watch(t, sock, []func(){
		func() { add(one, "m2") },
		func() { closeNode(t, s) },
		func() { away++ },
		func() { add(two, "m3"); eventNode(t, sock, two) },
		nothing,
	}, "events", "--json")
	if code != 0 || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, "no node is running there") {
		t.Fatalf("exit status %d, stderr %q", code, stderr)
	}
	got := strings.Join(shown, "")
	for _, message := range []string{"m1", "m2", "m3"} {
		if strings.Count(got, message) != 1 {
			t.Errorf("%s is shown %d times:\n%s", message, strings.Count(got, message), got)
		}
	}
}

func TestMissedEvents(t *testing.T) {
	var out bytes.Buffer
	if printEvents(&out, events.Page{Missed: 3}); !strings.HasPrefix(out.String(), "(3 events missed") {
		t.Errorf("%q", &out)
	}
}
