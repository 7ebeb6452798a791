package supervisor

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protowire"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/termination/worker"
	"sttcp/proxy/types/conn"
)

// The tests run real workers, with their confinement, on the loopback interface.
func TestMain(m *testing.M) {
	if len(os.Args) == 2 && os.Args[1] == control.Command {
		if err := worker.Run(newEchoHandler); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// echoHandler is a Handler that answers each line.
type echoHandler struct{ termination.Service }

func newEchoHandler(service termination.Service, setup control.ServiceSetup) (termination.Handler, error) {
	if setup.IsSSH {
		return nil, errors.New("no such handler")
	}
	return echoHandler{service}, nil
}

// attempts contains what an attacker in a worker might try.
var attempts = map[string]func() error{
	"open":   func() error { _, err := os.Open("/etc/passwd"); return err },
	"exec":   func() error { return unix.Exec("/bin/true", nil, nil) },
	"fork":   func() error { _, _, errno := unix.RawSyscall(unix.SYS_CLONE, unix.CLONE_SIGHAND, 0, 0); return errno },
	"bpf":    func() error { _, _, errno := unix.Syscall(unix.SYS_BPF, 1<<20, 0, 0); return errno },
	"ptrace": func() error { return unix.PtraceCont(-1, 0) },
	"signal": func() error { return unix.Tgkill(-1, -1, 0) },
	"unix":   func() error { _, err := net.Dial("unix", "@nobody"); return err },
	"udp":    func() error { _, err := net.Dial("udp4", "127.0.0.1:9"); return err },
}

func (h echoHandler) Serve(_ context.Context, client termination.Client) termination.CloseReason {
	client.Admit(func() (conn.Conn, int) {
		return conn.Conn{Legs: []conn.Leg{{Server: 3, Up: true}}, Primary: 9, ToClient: 5}, 0
	})
	for lines := bufio.NewScanner(client.Conn()); lines.Scan(); {
		var response any = os.Getpid()
		switch line := lines.Text(); {
		case line == "legs":
			response = h.Legs()
		case line == "report":
			h.Log().Warn("a line", "key", "\xff")
			h.ReportMissedUpload(3)
		case line == "crash":
			go panic("a defect")
			continue
		case attempts[line] != nil:
			response = errors.Is(attempts[line](), unix.EPERM)
		}
		fmt.Fprintln(client.Conn(), response)
	}
	return termination.CloseReason{Reason: conn.EndClosed}
}

// fixture is a host on which one supervisor follows the other.
type fixture struct {
	labtest.T
	cfg      Config
	listener *net.TCPListener

	mu   sync.Mutex
	seen strings.Builder // the log, the ends and the missed uploads
}

func (f *fixture) Write(line []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.seen.Write(line)
}

func newFixture(t *testing.T) *fixture {
	labtest.NeedRoot(t)
	t.Parallel()
	b := &fixture{T: labtest.Limit(t, time.Minute)}
	t.Cleanup(func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		t.Log(b.seen.String())
	})
	var err error
	b.listener, err = net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	b.Must(err)
	at := b.listener.Addr().(*net.TCPAddr).AddrPort()
	b.cfg = Config{
		Dir: t.TempDir() + "/front", Log: slog.New(slog.NewTextHandler(b, nil)),
		Ended:   func(service string, e conn.FinalState) { fmt.Fprintln(b, "ended", service, e.End) },
		Watched: func(int) {}, Writes: func(int, map[string]*control.Writes) {}, Exited: func(int) {},
		MissedUpload: func(service string, server uint16) { fmt.Fprintln(b, "missed", service, server) },
		Setup: control.Setup{
			User:   &nobody,
			Limits: configs.Worker{MaxConnections: 10, MaxHandshakes: 10, MaxMemory: 1 << 30, HandshakeTimeout: time.Hour},
			Services: []control.ServiceSetup{{
				Name: "first", Key: "one", Destinations: []netip.Addr{at.Addr()}, Ports: []configs.PortRange{{First: at.Port(), Last: at.Port()}},
			}},
		},
	}
	t.Cleanup(func() {
		_ = b.listener.Close()
		New(b.cfg).Abort()
		if _, err := os.Stat(b.cfg.Dir); err == nil {
			t.Error("the workers' directory remains")
		}
	})
	return b
}

// start starts the supervisor of a new daemon, whose service has a number of legs.
func (f *fixture) start(legs uint32) *Supervisor {
	f.Helper()
	tickets, err := os.Create(f.TempDir() + "/tickets")
	f.Must(err)
	f.Must(tickets.Truncate(1 << 20))
	loads, err := os.Open(tickets.Name())
	f.Must(err)
	judge, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type: ebpf.SocketFilter, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, int32(conn.AccessGranted)), asm.Return()},
	})
	f.Must(err)
	defer judge.Close()
	judgeFD, err := unix.FcntlInt(uintptr(judge.FD()), unix.F_DUPFD_CLOEXEC, 0)
	f.Must(err)
	raw, err := f.listener.SyscallConn()
	f.Must(err)
	var fd int
	f.Must(raw.Control(func(listener uintptr) { fd, err = unix.FcntlInt(listener, unix.F_DUPFD_CLOEXEC, 0) }))
	f.Must(err)
	s := New(f.cfg)
	s.Update("one", func(to *control.Service) { to.Legs = legs })
	s.Start([]*os.File{tickets, loads, os.NewFile(uintptr(judgeFD), "judge"), os.NewFile(uintptr(fd), "listener")})
	f.Cleanup(s.Detach)
	s.AwaitReady(f.Ctx)
	f.Must(f.Ctx.Err())
	return s
}

func (f *fixture) connect() net.Conn {
	f.Helper()
	conn, err := net.Dial("tcp4", f.listener.Addr().String())
	f.Must(err)
	f.Cleanup(func() { _ = conn.Close() })
	deadline, _ := f.Ctx.Deadline()
	f.Must(conn.SetDeadline(deadline))
	return conn
}

func ask[T any](b *fixture, conn net.Conn, line string) (response T) {
	b.Helper()
	fmt.Fprintln(conn, line)
	_, err := fmt.Fscanln(conn, &response)
	b.Must(err)
	return response
}

func (f *fixture) see(texts ...string) {
	f.Helper()
	for _, text := range texts {
		labtest.WaitFor(f, func() bool {
			f.mu.Lock()
			defer f.mu.Unlock()
			return strings.Contains(f.seen.String(), text)
		})
	}
}

// awaitGone waits until a process has neither life nor a zombie.
func (f *fixture) awaitGone(pid int) {
	f.Helper()
	labtest.WaitFor(f, func() bool { return unix.Kill(pid, 0) != nil })
}

func TestSuccession(t *testing.T) {
	b := newFixture(t)
	first := b.start(1)
	old, short := b.connect(), b.connect()
	oldPID := ask[int](b, old, "pid")
	first.Detach()

	ask[int](b, short, "report")
	b.Must(short.Close())
	between := b.connect()
	ask[int](b, between, "pid")

	second := b.start(2)
	b.see(fmt.Sprintf(`msg="a line" service=first key=? worker=%d`, oldPID), "missed one 3", "ended one closed")
	if ask[int](b, b.connect(), "pid") == oldPID || ask[int](b, old, "legs") != 2 {
		t.Error("the old worker accepts clients, or does not get the new settings")
	}
	workersStatus := second.Survey()
	if len(workersStatus.Connections) != 3 || workersStatus.Traffic["one"] != (Traffic{Connections: 4, ToClient: 20}) {
		t.Fatalf("survey: %+v", workersStatus)
	}
	for _, c := range workersStatus.Connections {
		if c.Primary != 0 {
			t.Error("a worker can name a primary that is no leg")
		}
		if c.Client.String() == between.LocalAddr().String() {
			b.Must(second.Kill([]conn.ID{c.ID}))
		}
	}
	b.see("ended one killed")
	ask[int](b, old, "pid")
	b.Must(old.Close())
	b.awaitGone(oldPID)
	b.see("a worker has ended after its last connection")
	if got := second.Survey(); got.Traffic["one"] != workersStatus.Traffic["one"] || got.Restarts != 0 {
		t.Errorf("after the old worker's end: %+v", got)
	}
}

// After an upgrade, a worker gets its settings from a later build.
func TestSettingsOfLaterBuild(t *testing.T) {
	b := newFixture(t)
	b.start(1).Update("one", func(to *control.Service) {
		to.Legs = 2
		to.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 99, protowire.VarintType), 1))
	})
	client := b.connect()
	labtest.WaitFor(b, func() bool { return ask[int](b, client, "legs") == 2 })
}

func TestLastTerminationIsRemoved(t *testing.T) {
	b := newFixture(t)
	s := b.start(1)
	conn := b.connect()
	pid := ask[int](b, conn, "pid")
	s.Detach()
	b.cfg.Setup = control.Setup{}
	if workers := b.start(1).Survey().Workers; len(workers) != 1 || workers[0].Phase != control.Phase_DRAINING {
		t.Errorf("workers: %+v", workers)
	}
	b.Must(conn.Close())
	b.awaitGone(pid)
}

func TestCrashedWorker(t *testing.T) {
	b := newFixture(t)
	s := b.start(1)
	conn := b.connect()
	pid := ask[int](b, conn, "pid")
	fmt.Fprintln(conn, "crash")
	b.awaitGone(pid)
	ask[int](b, b.connect(), "pid")
	b.see("the worker has failed", "panic: a defect")
	labtest.WaitFor(b, func() bool { got := s.Survey(); return got.Restarts == 1 && got.Failure == nil && got.Accepts() })
}

func TestHungWorker(t *testing.T) {
	b := newFixture(t)
	b.cfg.timeout = 4
	s := b.start(1)
	pid := ask[int](b, b.connect(), "pid")
	b.Must(unix.Kill(pid, unix.SIGSTOP))
	labtest.WaitFor(b, func() bool { got := s.Survey(); return errors.Is(got.Err(), ErrSlow) && !got.Accepts() })
	for legs := range uint32(10_000) { // more than any buffer takes
		s.Update("one", func(to *control.Service) { to.Legs = legs })
	}
	if got := s.FullSurvey(); got.Err() != nil || len(got.Connections) != 0 {
		t.Errorf("after the worker's end: %+v", got)
	}
	if legs := ask[int](b, b.connect(), "legs"); legs != 9_999 {
		t.Errorf("the next worker has %d legs", legs)
	}
	b.see("it hangs")
	b.awaitGone(pid)
}

func TestPrevWorkerServesWhileNewOneFails(t *testing.T) {
	b := newFixture(t)
	s := b.start(1)
	pid := ask[int](b, b.connect(), "pid")
	s.Detach()
	b.cfg.Setup.Services[0].IsSSH = true
	s = b.start(1)
	b.see("no such handler", "after=100ms")
	if ask[int](b, b.connect(), "pid") != pid || s.Survey().Failure == nil {
		t.Error("the former worker does not serve, or the failure is hidden")
	}
}

// TestDeadWorkerIsNotAdopted has a socket whose process ID belongs to another process by now.
func TestDeadWorkerIsNotAdopted(t *testing.T) {
	b := newFixture(t)
	other := exec.Command("cat")
	input, err := other.StdinPipe()
	b.Must(errors.Join(err, other.Start(), os.Mkdir(b.cfg.Dir, 0o700)))
	b.Must(unix.Mknod(New(b.cfg).path(other.Process.Pid, socketFile), unix.S_IFSOCK|0o600, 0))
	b.start(1).Abort()
	b.Must(errors.Join(input.Close(), other.Wait()))
}

func TestAbort(t *testing.T) {
	b := newFixture(t)
	s := b.start(1)
	hung := ask[int](b, b.connect(), "pid")
	s.Detach()
	s = b.start(1)
	conn := b.connect()
	pid := ask[int](b, conn, "pid")
	b.Must(unix.Kill(hung, unix.SIGSTOP))
	s.Abort()
	if unix.Kill(pid, 0) == nil || unix.Kill(hung, 0) == nil {
		t.Error("a worker remains")
	}
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the client got %v", err)
	}
}

func TestConfinement(t *testing.T) {
	b := newFixture(t)
	stray, err := unix.Open("/etc/passwd", unix.O_RDONLY, 0)
	b.Must(err)
	high, err := unix.FcntlInt(uintptr(stray), unix.F_DUPFD, 100) // without FD_CLOEXEC, and not replaced by the worker's files
	b.Must(errors.Join(err, unix.Close(stray)))
	defer unix.Close(high)
	b.start(1)
	conn := b.connect()
	for name := range attempts {
		if !ask[bool](b, conn, name) {
			t.Errorf("the filter lets %q pass", name)
		}
	}
	dir := fmt.Sprintf("/proc/%d/", ask[int](b, conn, "pid"))
	if file, _ := os.Readlink(fmt.Sprint(dir, "fd/", high)); file != "" {
		t.Errorf("the worker has %s", file)
	}
	var memory unix.Stat_t
	if b.Must(unix.Stat(dir+"mem", &memory)); memory.Uid != 0 {
		t.Error("the worker's user can read its memory")
	}
	threads, err := os.ReadDir(dir + "task")
	b.Must(err)
	for _, thread := range threads {
		text, err := os.ReadFile(dir + "task/" + thread.Name() + "/status")
		b.Must(err)
		words := strings.Join(strings.Fields(string(text)), " ")
		for _, want := range []string{
			"Uid: 65534 65534 65534 65534", "Gid: 65534 65534 65534 65534", "Groups: NStgid:",
			"CapPrm: 0000000000000000", "CapAmb: 0000000000000000", "NoNewPrivs: 1", "Seccomp: 2",
		} {
			if !strings.Contains(words, want) {
				t.Errorf("thread %s lacks %q", thread.Name(), want)
			}
		}
	}
}

func TestClientsWithinOpenFiles(t *testing.T) {
	for want, s := range map[int]configs.Service{
		480: {Legs: 2, TLS: &configs.ServiceTLS{}},
		320: {Legs: 2, SSH: &configs.SSH{}},
		160: {Legs: 2, TLS: &configs.ServiceTLS{Servers: &configs.ServerTLS{}}},
	} {
		if got := clientsWithin(1024, &configs.Config{VirtualIPs: []configs.VirtualIP{{Services: []configs.Service{s}}}}); got != want {
			t.Errorf("got %d clients, want %d", got, want)
		}
	}
}

func TestUser(t *testing.T) {
	for name, want := range map[string]string{"root": "without privileges", "no-such-user": "useradd"} {
		if _, err := findUser(name); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("user %s: %v", name, err)
		}
	}
}

func TestWorkerHasNormalPriority(t *testing.T) {
	b := newFixture(t)
	lab.Renice(os.Getpid(), -10)
	defer lab.Renice(os.Getpid(), 0)
	b.start(1)
	highest, err := unix.Getpriority(unix.PRIO_PGRP, ask[int](b, b.connect(), "pid"))
	if nice := 20 - highest; err != nil || nice != 0 {
		t.Errorf("a thread of the worker has the nice value %d (%v)", nice, err)
	}
}
