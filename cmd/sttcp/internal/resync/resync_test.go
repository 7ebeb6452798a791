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
	"testing/synctest"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/support/wait"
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
	reports        []string      // each as STATE/FAILURES
}

func (w *world) Status(context.Context) (admin.Status, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return admin.Status{
		Node: "g1", Starting: time.Now().Before(w.silentUntil), VirtualIPs: []cluster.VirtualIP{{Active: w.active}},
		Services: []status.Service{w.service}, Servers: []status.Server{w.target, w.source},
	}, nil
}

func (w *world) ReportResync(_ context.Context, r status.ResyncReport) error {
	w.with(func() { w.reports = append(w.reports, fmt.Sprintf("%s/%d", r.State, r.Failures)) })
	return nil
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
		servers.DiscardServer: r.Name == "db/a",
		servers.FreezeService: r.ForMS == 10_000,
		servers.ThawService:   namesOwnFreeze,
		servers.ReadyServer:   namesOwnFreeze && r.From == "b" && r.Name == "db/a",
	}
	if !isGuarded[r.Op] || r.Confirmed {
		panic(fmt.Sprintf("unsafe command %+v", r))
	}
	name := string(r.Op)
	if r.ResetBlockers {
		name += "+reset"
	}
	if err := w.perform(ctx, name); err != nil {
		result.Remaining = []inventory.ConnGroup{{}}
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

func (w *world) copy(ctx context.Context, s CopyStep) error {
	if s.Source != "10.0.0.2" || s.Target != "10.0.0.1" {
		panic(fmt.Sprintf("wrong direction %+v", s))
	}
	return w.perform(ctx, s.Name)
}

// play runs a Resync for some time, and returns the trace and the log. The log ends with the reports, without repetitions.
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
	fmt.Fprint(&out, "reports: ", slices.Compact(w.reports))
	return strings.Join(w.trace, " "), out.String()
}

func wantPlay(t *testing.T, at string, change func(*world), lasts time.Duration, wantTrace, wantLog string) {
	t.Run(at+"/"+wantLog, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			if trace, log := play(at, change, lasts); trace != wantTrace || !strings.Contains(log, wantLog) {
				t.Errorf("got %q, want %q; the log:\n%s", trace, wantTrace, log)
			}
		})
	})
}

// TestObstacles checks that each obstacle prevents a copy, stops a running copy, and is logged.
func TestObstacles(t *testing.T) {
	for reason, change := range map[string]func(*world){
		"not the active gateway": func(w *world) { w.active = "g2" },
		"returns no status":      func(w *world) { w.silentUntil = time.Now().Add(time.Hour) },
		"no server is a safe source for a: b is unverified. To fix it: confirm b": func(w *world) {
			w.target.CopyFrom, w.service.Unprotected, w.service.Help = "", "b is unverified", "confirm b"
		},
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
		wantPlay(t, "discard", change, time.Minute, "claim discard killed abort", reason)
		wantPlay(t, prepare, change, time.Minute, "claim discard prepare killed abort", reason)
		wantPlay(t, finish, change, time.Minute, "claim discard prepare freeze finish killed thaw abort", reason)
	}
}

func TestAttempts(t *testing.T) {
	const allSteps = "claim discard prepare freeze finish ready"
	fail := func(w *world) { w.err = errors.New("broken") }
	hang := func(w *world) { w.takes = time.Hour }
	for _, c := range []struct {
		at         string
		change     func(*world)
		trace, log string
	}{
		{"", func(w *world) { w.target.State = servers.Diverged }, allSteps, "server is back"},
		{prepare, func(w *world) { w.silentUntil = time.Now().Add(2 * time.Second) }, allSteps, "server is back"},
		{prepare, func(w *world) { w.source.Address = "10.0.0.3" }, "claim discard prepare killed abort", "is now b at 10.0.0.3"},
		{prepare, hang, "claim discard prepare killed abort", "timed out after 20s"},
		{"freeze", fail, "claim discard prepare freeze abort", "broken"},
		{"freeze", func(w *world) { w.stop() }, "claim discard prepare freeze finish thaw abort", "canceled"},
		{finish, hang, "claim discard prepare freeze finish killed thaw abort", "timed out after 10s"},
		{finish, func(w *world) { w.setFreeze("") }, "claim discard prepare freeze finish killed thaw abort", "the freeze has ended"},
		{"ready", fail, allSteps + " thaw abort", "broken"},
		{"ready", func(w *world) { w.target.Healthy = false }, allSteps + " killed thaw abort", "a fails its health"},
	} {
		wantPlay(t, c.at, c.change, time.Minute, c.trace, c.log)
	}
	const blockedOnce = "claim discard prepare freeze abort claim discard prepare freeze+reset finish ready"
	wantPlay(t, "freeze", fail, 2*time.Minute, blockedOnce, "server is back")
	wantPlay(t, "", func(w *world) { w.target.AwaitsCheck = true }, time.Minute, "", "has not passed a health check")
	wantPlay(t, prepare, func(w *world) { w.stop() }, time.Minute, "claim discard prepare killed abort", "level=INFO msg=stopping")
	fourAttempts := strings.TrimSpace(strings.Repeat("claim discard prepare abort ", 4))
	wantPlay(t, prepare, fail, time.Hour+30*time.Second, fourAttempts, "--copies-per-hour")
}

// TestReports checks that the unit calls itself failed whenever it will not make a copy that is due.
func TestReports(t *testing.T) {
	fail := func(w *world) { w.err = errors.New("broken") }
	for _, c := range []struct {
		at     string
		change func(*world)
		want   string
	}{
		{prepare, func(*world) {}, "copying/0 waiting/0 stopped/0]"},
		{claim, fail, "failed/1 failed/2 failed/3 failed/4 stopped/0]"},
		{prepare, fail, "copying/0 failed/1 copying/1 failed/2 copying/2 failed/3 stopped/0]"},
		{"freeze", fail, "copying/0 failed/1 copying/1 waiting/0 stopped/0]"},
		{"", func(w *world) { w.target.Address = w.source.Address }, "[failed/0 stopped/0]"},
		{"", func(w *world) { w.active = "g2" }, "[waiting/0 stopped/0]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			if _, log := play(c.at, c.change, 4*time.Minute); !strings.HasSuffix(log, c.want) {
				t.Errorf("want the reports %q; the log:\n%s", c.want, log)
			}
		})
	}
}

// TestCopierEndsWithItsParent kills a process whose copy command has a child. The output ends only when that child has ended.
func TestCopierEndsWithItsParent(t *testing.T) {
	if os.Getenv("IS_PARENT") != "" {
		copier := Shell(`f() { exec >/proc/$PPID/fd/1; sleep 100 & echo "$@" $RESYNC_TOKEN; wait; }; f`, slog.Default())
		t.Fatal(copier(t.Context(), CopyStep{Name: prepare, Source: "from", Target: "to", Token: "token"}))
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
	labtest.Must(t, copier(t.Context(), CopyStep{}))
	if want := `text="level=INFO msg=\"server is back\"\x1b[2J"`; !strings.Contains(log.String(), want) {
		t.Errorf("the log lacks %s:\n%s", want, &log)
	}
}
