package resync

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/e2e/bubble"
	"sttcp/e2e/lab/labtest"
	"sttcp/proxy/ops"
	"sttcp/proxy/servers"
	"sttcp/proxy/status"
	"sttcp/proxy/survey"
	"sttcp/proxy/wait"
)

// world is a gateway and a copy command. The server "a" is stale at first.
type world struct {
	at     string // the step or command at whose beginning change happens; "": before the start
	change func(*world)
	stop   func() // as SIGTERM

	mu             sync.Mutex
	active         string
	service        status.Service
	source, target status.Server
	silentUntil    time.Time
	takes          time.Duration // of the step or command at
	err            error         // its result
	trace          []string      // the steps and commands; "killed" follows each that was interrupted
}

func (w *world) Status(context.Context) (admin.Status, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return admin.Status{
		Node: "g1", Starting: time.Now().Before(w.silentUntil), VirtualIPs: []cluster.VirtualIP{{Active: w.active}},
		Services: []status.Service{w.service}, Servers: []status.Server{w.target, w.source},
	}, nil
}

func (w *world) Connections(context.Context, admin.ConnFilter) (admin.Connections, error) {
	return admin.Connections{Connections: []status.Connection{
		{ID: 1, Client: "stuck", Unanswered: true, CannotJoin: "crash"},
		{ID: 2, Client: "moving", Unanswered: true, CannotJoin: "crash", In: uint64(len(w.trace))},
		{ID: 3, Client: "answered", CannotJoin: "crash"},
		{ID: 5, Client: "closing", Unanswered: true, Risk: survey.Closing},
		{ID: 4, Client: "joinable", Unanswered: true},
	}}, nil
}

func (w *world) Kill(ctx context.Context, r admin.KillRequest) (int, error) {
	return 1, w.perform(ctx, "reset:"+r.Client)
}

func (w *world) with(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

func (w *world) perform(ctx context.Context, name string) error {
	w.trace = append(w.trace, name)
	if name != w.at {
		return ctx.Err()
	}
	w.with(func() { w.change(w) })
	if !wait.Sleep(ctx, w.takes) {
		w.trace = append(w.trace, "killed")
		return ctx.Err()
	}
	return w.err
}

func (w *world) setFreeze(id string) { w.service.Frozen, w.service.FreezeID = id != "", id }

func (w *world) Operate(ctx context.Context, r admin.OperationRequest, _ func(ops.Progress)) (result admin.OperationResult, err error) {
	namesOwnFreeze := slices.Equal(r.FreezeIDs, []string{"own"})
	isGuarded := map[servers.Action]bool{
		servers.FreezeService: r.ForMS == 10_000,
		servers.ThawService:   namesOwnFreeze,
		servers.ReadyServer:   namesOwnFreeze && r.From == "b" && r.Name == "db/a",
	}
	if !isGuarded[r.Op] || r.Confirmed {
		panic(fmt.Sprintf("unsafe command %+v", r))
	}
	if err := w.perform(ctx, string(r.Op)); err != nil {
		result.Remaining = []survey.Remaining{{}}
		return result, err
	}
	w.with(func() {
		if r.Op == servers.FreezeService {
			result.FreezeID = "own"
		}
		w.setFreeze(result.FreezeID)
		if r.Op == servers.ReadyServer {
			w.target.State = servers.Up
		}
	})
	return result, nil
}

func (w *world) copy(ctx context.Context, s Step) error {
	if s.Source != "10.0.0.2" || s.Target != "10.0.0.1" {
		panic(fmt.Sprintf("wrong direction %+v", s))
	}
	return w.perform(ctx, s.Name)
}

// play runs a Resync for some time, and returns the trace and the log.
func play(at string, change func(*world), lasts time.Duration) (trace, log string) {
	ctx, cancel := context.WithTimeout(context.Background(), lasts)
	defer cancel()
	w := &world{
		at: at, change: change, stop: cancel, active: "g1", service: status.Service{Name: "db"}, takes: 5 * time.Second,
		target: status.Server{Service: "db", Name: "a", Address: "10.0.0.1", State: servers.Stale, Healthy: true, CopyFrom: "b"},
		source: status.Server{Service: "db", Name: "b", Address: "10.0.0.2", State: servers.Up, Healthy: true},
	}
	if at == "" {
		change(w)
	}
	var out strings.Builder
	r := Resync{Gateway: w, Service: "db", Copy: w.copy, Log: slog.New(slog.NewTextHandler(&out, nil)),
		PrepareTimeout: 20 * time.Second, FreezeTimeout: 10 * time.Second, CopiesPerHour: 3}
	r.Run(ctx)
	return strings.Join(w.trace, " "), out.String()
}

func wantPlay(t *testing.T, at string, change func(*world), lasts time.Duration, wantTrace, wantLog string) {
	t.Run(at+"/"+wantLog, func(t *testing.T) {
		bubble.Test(t, func(t *testing.T) {
			if trace, log := play(at, change, lasts); trace != wantTrace || !strings.Contains(log, wantLog) {
				t.Errorf("got %q, want %q; the log:\n%s", trace, wantTrace, log)
			}
		})
	})
}

// TestObstacles checks that each obstacle prevents a copy, stops a running copy, and is logged.
func TestObstacles(t *testing.T) {
	for reason, change := range map[string]func(*world){
		"not the active gateway":   func(w *world) { w.active = "g2" },
		"gives no status":          func(w *world) { w.silentUntil = time.Now().Add(time.Hour) },
		"no server is a safe":      func(w *world) { w.target.CopyFrom = "" },
		"source b fails":           func(w *world) { w.source.Healthy = false },
		"a fails its health":       func(w *world) { w.target.Healthy = false },
		"taken a out with maint":   func(w *world) { w.target.AdminState = servers.Maint },
		"taken a out with drain":   func(w *world) { w.target.AdminState = servers.Drain },
		"somebody else has frozen": func(w *world) { w.setFreeze("other") },
		"no server needs a copy":   func(w *world) { w.target.State = servers.Up },
		"the same address":         func(w *world) { w.target.Address = w.source.Address },
	} {
		wantPlay(t, "", change, time.Minute, "", reason)
		wantPlay(t, claim, func(w *world) { change(w); w.takes = 0 }, time.Minute, "claim abort", reason)
		wantPlay(t, prepare, change, time.Minute, "claim prepare killed abort", reason)
		wantPlay(t, finish, change, time.Minute, "claim prepare freeze finish killed thaw abort", reason)
	}
}

func TestAttempts(t *testing.T) {
	const allSteps = "claim prepare freeze finish ready"
	fail := func(w *world) { w.err = errors.New("broken") }
	hang := func(w *world) { w.takes = time.Hour }
	for _, c := range []struct {
		at         string
		change     func(*world)
		trace, log string
	}{
		{"", func(w *world) { w.target.State = servers.Diverged }, allSteps, "server is back"},
		{prepare, func(w *world) { w.silentUntil = time.Now().Add(2 * time.Second) }, allSteps, "server is back"},
		{prepare, func(w *world) { w.source.Address = "10.0.0.3" }, "claim prepare killed abort", "is now b at 10.0.0.3"},
		{prepare, hang, "claim prepare killed abort", "timed out after 20s"},
		{"freeze", fail, "claim prepare freeze abort", "broken"},
		{"freeze", func(w *world) { w.stop() }, "claim prepare freeze finish thaw abort", "canceled"},
		{finish, hang, "claim prepare freeze finish killed thaw abort", "timed out after 10s"},
		{finish, func(w *world) { w.setFreeze("") }, "claim prepare freeze finish killed thaw abort", "the freeze has ended"},
		{"ready", fail, allSteps + " thaw abort", "broken"},
		{"ready", func(w *world) { w.target.Healthy = false }, allSteps + " killed thaw abort", "a fails its health"},
	} {
		wantPlay(t, c.at, c.change, time.Minute, c.trace, c.log)
	}
	failWithSession := func(w *world) { fail(w); w.service.Joins = &status.JoinCounts{} }
	wantPlay(t, "freeze", failWithSession, 2*time.Minute, "claim prepare freeze abort claim prepare freeze reset:stuck reset:closing abort", "stuck")
	wantPlay(t, "freeze", fail, 2*time.Minute, "claim prepare freeze abort claim prepare freeze abort", "broken")
	fourAttempts := strings.TrimSpace(strings.Repeat("claim prepare abort ", 4))
	wantPlay(t, prepare, fail, time.Hour+30*time.Second, fourAttempts, "--copies-per-hour")
}

// TestCopierEndsWithItsParent kills a process whose copy command has a child. The output ends only when that child has ended.
func TestCopierEndsWithItsParent(t *testing.T) {
	if os.Getenv("IS_PARENT") != "" {
		copier := Shell(`f() { exec >/proc/$PPID/fd/1; sleep 100 & echo "$@" $RESYNC_TOKEN; wait; }; f`, slog.Default())
		t.Fatal(copier(t.Context(), Step{Name: prepare, Source: "from", Target: "to", Token: "token"}))
	}
	parent := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$")
	parent.Env = append(os.Environ(), "IS_PARENT=1")
	output, err := parent.StdoutPipe()
	labtest.Must(t, err, parent.Start())
	defer parent.Wait()
	if line, _ := bufio.NewReader(output).ReadString('\n'); line != "prepare from to token\n" {
		t.Errorf("the command has got %q", line)
	}
	labtest.Must(t, parent.Process.Kill(), output.(*os.File).SetReadDeadline(time.Now().Add(20*time.Second)))
	if _, err := io.ReadAll(output); err != nil {
		t.Errorf("the copy command still runs: %v", err)
	}
}

// TestOutputCannotForgeLog lets a copy command print what a hostile server has sent.
func TestOutputCannotForgeLog(t *testing.T) {
	var log strings.Builder
	copier := Shell(`printf 'x\nlevel=INFO msg="server is back"\033[2J\n' >&2; true`, slog.New(slog.NewTextHandler(&log, nil)))
	labtest.Must(t, copier(t.Context(), Step{}))
	if want := `text="level=INFO msg=\"server is back\"\x1b[2J"`; !strings.Contains(log.String(), want) {
		t.Errorf("the log lacks %s:\n%s", want, &log)
	}
}
