package termination

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	nodeevents "sttcp/cmd/admin/events"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
)

const (
	// longOutput exceeds lastPause by more than the windows of ssh and of the gateway, so no server can have sent all of it.
	longOutput = 6 << 20 // bytes
	lastPause  = 1 << 20 // the largest offset at which a client waits for the fault
	copySize   = 1 << 20 // of a file that sftp copies
)

// sshWorld is a world with OpenSSH on both servers, and a gateway that terminates SSH for it.
type sshWorld struct {
	*world.World
	keys *rig.SSHKeys
}

func newSSHWorld(t *testing.T) *sshWorld { return newSSHWorldWith(t, "") }

// newSSHWorldWith gives the service further keys.
func newSSHWorldWith(t *testing.T, keys string) *sshWorld {
	w := &sshWorld{World: world.New(t, lab.Options{})}
	var err error
	w.keys, err = rig.NewSSHKeys(t.TempDir())
	w.Must(err)
	w.Serve(func(ctx context.Context, h *lab.Host) (*lab.Process, error) { return rig.StartSSHD(ctx, h, w.keys, "") })
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "ssh", Ports: "22", Extra: w.keys.Termination(2) + "\n" + keys}}})
	return w
}

// home returns the path of a file in the user's home on a server.
func (w *sshWorld) home(server, name string) string {
	return filepath.Join(rig.SSHHome(w.Lab.Host(server)), name)
}

// sshClient is a running ssh or sftp.
type sshClient struct {
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stdout io.Reader
	stderr bytes.Buffer
}

func (w *sshWorld) startClient(program string, args ...string) *sshClient {
	options := append(w.keys.ClientOptions(), "-c", "aes128-gcm@openssh.com")
	c := &sshClient{cmd: exec.CommandContext(w.Ctx, program, append(options, args...)...)}
	c.cmd.Stderr, c.cmd.WaitDelay = &c.stderr, world.Patience
	var inErr, outErr error
	c.stdin, inErr = c.cmd.StdinPipe()
	c.stdout, outErr = c.cmd.StdoutPipe()
	w.Must(errors.Join(inErr, outErr, w.Lab.Host(world.ClientHost).Do(c.cmd.Start)))
	return c
}

// finish ends the client's input, and returns the rest of its output.
func (c *sshClient) finish(input string) ([]byte, error) {
	_, _ = io.WriteString(c.stdin, input) // a client that has ended shows that by its status
	_ = c.stdin.Close()
	rest, _ := io.ReadAll(c.stdout)
	if err := c.cmd.Wait(); err != nil {
		return rest, fmt.Errorf("%w: %s", err, &c.stderr)
	}
	return rest, nil
}

// sshJob is a client that meets a failover.
type sshJob struct {
	kind string
	// begin returns when the client has logged in. approach lets it run to its random point.
	begin, approach func()
	// resume lets it go on, and reports whether it is unfinished.
	resume func() bool
	// finish returns what has arrived, and the client's error.
	finish func(survivor string) ([]byte, error)
	// file returns what must arrive from or at a server.
	file func(server string) []byte
}

// variants returns the files of the servers. If they differ, it is in one random byte, and in the last one, which shows who has
// sent the end.
func variants(original content.Content, random *rand.Rand, differ bool) (file func(string) []byte, changed int64) {
	changed = random.Int64N(original.Size - 1)
	return func(server string) []byte {
		data, _ := io.ReadAll(original.Reader()) // the reader returns no errors
		if differ && server == "s2" {
			data[changed], data[len(data)-1] = ^data[changed], ^data[len(data)-1]
		}
		return data
	}, changed
}

// command prints the file "long". A file of its own replaces two of the bytes.
func (w *sshWorld) command(n int, long content.Content, random *rand.Rand, differ bool) sshJob {
	file, changed := variants(long, random, differ)
	for _, server := range []string{"s1", "s2"} {
		data := file(server)
		w.Must(os.WriteFile(w.home(server, fmt.Sprint("bytes", n)), []byte{data[changed], data[len(data)-1]}, 0o644))
	}
	c := w.startClient("ssh", lab.VIP4.String(), fmt.Sprintf(
		"head -c %d long; head -c 1 bytes%d; tail -c +%d long | head -c -1; tail -c 1 bytes%[2]d", changed, n, changed+2))
	var got bytes.Buffer
	var rest []byte
	var err error
	pause, done := random.Int64N(lastPause), make(chan struct{})
	return sshJob{kind: "command", file: file,
		begin:    func() { _, _ = io.CopyN(&got, c.stdout, 1) },
		approach: func() { _, _ = io.CopyN(&got, c.stdout, pause) },
		resume: func() bool {
			go func() { rest, err = c.finish(""); close(done) }()
			return true
		},
		finish: func(string) ([]byte, error) {
			<-done
			return append(got.Bytes(), rest...), err
		}}
}

// copy runs a command of sftp that takes one to two seconds. target returns the file that grows, given the server.
func (w *sshWorld) copy(kind, command string, random *rand.Rand, file func(string) []byte, target func(string) string) sshJob {
	const kilobits = copySize * 8 / 1000
	c := w.startClient("sftp", "-b", "-", "-l", fmt.Sprint(kilobits/2+random.IntN(kilobits/2)), "-R", "4", lab.VIP4.String())
	point := 1 + random.Int64N(copySize/2)
	copied := func() int64 {
		info, err := os.Stat(target("s1"))
		if err != nil {
			return 0
		}
		return info.Size()
	}
	return sshJob{kind: kind, file: file,
		begin: func() {
			_, _ = io.WriteString(c.stdin, "pwd\n")
			_, _ = c.stdout.Read(make([]byte, 1))
		},
		approach: func() {
			_, _ = io.WriteString(c.stdin, command+"\n")
			_ = lab.Until(w.Ctx, "a part of the copy", func() error { // finish reports a failure
				if copied() < point {
					return errors.New("too short")
				}
				return nil
			})
			_ = c.cmd.Process.Signal(unix.SIGSTOP)
		},
		resume: func() bool {
			defer func() { _ = c.cmd.Process.Signal(unix.SIGCONT) }()
			return copied() < copySize
		},
		finish: func(survivor string) ([]byte, error) {
			_, err := c.finish("ls -l long\n")
			got, _ := os.ReadFile(target(survivor))
			return got, err
		}}
}

func (w *sshWorld) upload(n int, random *rand.Rand) sshJob {
	file, _ := variants(content.Content{Seed: random.Uint64(), Size: copySize}, random, false)
	name := fmt.Sprint("up", n)
	local := w.Lab.Host(world.ClientHost).File(name)
	w.Must(os.WriteFile(local, file("s1"), 0o644))
	return w.copy("upload", "put "+local+" "+name, random, file, func(server string) string { return w.home(server, name) })
}

func (w *sshWorld) download(n int, random *rand.Rand) sshJob {
	file, _ := variants(content.Content{Seed: random.Uint64(), Size: copySize}, random, true)
	name := fmt.Sprint("down", n)
	local := w.Lab.Host(world.ClientHost).File(name)
	for _, server := range []string{"s1", "s2"} {
		w.Must(os.WriteFile(w.home(server, name), file(server), 0o644))
	}
	return w.copy("download", "get "+name+" "+local, random, file, func(string) string { return local })
}

// TestSSHFailovers makes the primary fail during many commands and copies by OpenSSH's clients, each at another point. With equal
// servers all must be exact. With servers that differ in a random byte, a client must get one server's file, or an error.
func TestSSHFailovers(t *testing.T) {
	world.ParallelUnlessExhaustive(t)
	random, count := labtest.Rand(t), labtest.Size(2, 4, 34) // of each kind, for each of the three faults
	for _, differ := range []bool{false, true} {
		for _, fault := range world.PrimaryFaults {
			seed := random.Uint64()
			if differ && !world.IsFatal(fault) && !labtest.Full() {
				continue
			}
			t.Run(fmt.Sprintf("%s differ %v", fault.Name, differ), func(t *testing.T) {
				world.ParallelUnlessExhaustive(t)
				w := newSSHWorld(t)
				w.meetFailover(w.startJobs(count, rand.New(rand.NewPCG(seed, 0)), differ), fault, differ)
				if !differ {
					w.WaitEvent(nodeevents.Failover)
				}
			})
		}
	}
}

// startJobs logs in one client after the other, so that no server falls behind during a login.
func (w *sshWorld) startJobs(count int, random *rand.Rand, differ bool) (jobs []sshJob) {
	long := content.Content{Seed: random.Uint64(), Size: longOutput}
	w.Must(errors.Join(long.WriteFile(w.home("s1", "long")), long.WriteFile(w.home("s2", "long"))))
	add := func(job sshJob) {
		job.begin()
		jobs = append(jobs, job)
	}
	for n := range count {
		add(w.command(n, long, random, differ))
		if differ {
			add(w.download(n, random))
		} else {
			add(w.upload(n, random))
		}
	}
	return jobs
}

// meetFailover lets the fault happen when all jobs have reached their points. A quarter of them run at that moment.
func (w *sshWorld) meetFailover(jobs []sshJob, fault rig.Fault, differ bool) {
	primary := w.PrimaryHost()
	var running sync.WaitGroup
	for some := range slices.Chunk(jobs, 8) { // few at a time, or a loaded machine lets copies run past their points
		for _, job := range some {
			running.Go(job.approach)
		}
		running.Wait()
	}
	outcomes := map[string]int{}
	resume := func(jobs []sshJob) {
		for _, job := range jobs {
			if job.resume() {
				outcomes[job.kind+" unfinished"]++
			}
		}
	}
	early := len(jobs) / 4
	resume(jobs[:early])
	repair := w.Cause(fault, primary)
	resume(jobs[early:])
	var mu sync.Mutex
	for _, job := range jobs {
		running.Go(func() {
			outcome := w.checkJob(job, rig.OtherServer(primary.Name), differ)
			mu.Lock()
			defer mu.Unlock()
			outcomes[job.kind+" "+outcome]++
		})
	}
	if !world.IsFatal(fault) && differ { // a client waits for a primary that the backup cannot replace
		time.Sleep(2 * world.PrimaryAway)
		repair()
	}
	running.Wait()
	w.Log(outcomes)
	if outcomes["upload unfinished"] > early {
		states := map[string]string{"s1": "s1 stale, s2 up", "s2": "s1 up, s2 stale"}
		w.WaitStates(states[primary.Name]) // it has missed parts of the uploads
	}
	w.WaitNoConnections()
}

// checkJob finishes a job, and returns its outcome.
func (w *sshWorld) checkJob(job sshJob, survivor string, differ bool) string {
	got, err := job.finish(survivor)
	for _, server := range []string{survivor, rig.OtherServer(survivor)} {
		file := job.file(server)
		if err == nil && bytes.Equal(got, file) {
			return "exact"
		}
		mayFail := differ && w.Ctx.Err() == nil
		if err != nil && mayFail && bytes.HasPrefix(file, got) {
			return "error"
		}
	}
	w.Errorf("%s: %d bytes, equal to %s's up to %d; error: %v", job.kind, len(got), survivor, world.CommonPrefix(got, job.file(survivor)), err)
	return "WRONG"
}

// openTerminal starts a program in a terminal that echoes, and returns a function that times one keystroke.
func (w *sshWorld) openTerminal(address netip.Addr) (keystroke func() time.Duration) {
	socket := w.Dial(address, 22)
	w.Must(socket.SetDeadline(time.Time{}))
	conn, channels, requests, err := ssh.NewClientConn(socket.TCPConn, "", w.keys.ClientConfig())
	w.Must(err)
	session, err := ssh.NewClient(conn, channels, requests).NewSession()
	w.Must(err)
	stdin, inErr := session.StdinPipe()
	stdout, outErr := session.StdoutPipe()
	w.Must(errors.Join(inErr, outErr, session.RequestPty("xterm", 24, 80, nil), session.Start("exec sleep 3600")))
	return func() time.Duration {
		key, start := []byte("x"), time.Now()
		_, writeErr := stdin.Write(key)
		_, readErr := stdout.Read(key)
		w.Must(errors.Join(writeErr, readErr))
		return time.Since(start)
	}
}

// TestSSHCosts measures what termination adds to a keystroke, and the memory of an idle session. It only prints them;
// docs/PERFORMANCE.md has the results.
func TestSSHCosts(t *testing.T) {
	if !labtest.Exhaustive() {
		t.Skip("a measurement; set STTCP_FULL=all")
	}
	const keystrokes, sessions = 500, 300
	w := newSSHWorld(t)
	direct, terminated := w.openTerminal(w.Lab.Host("s1").Addr4()), w.openTerminal(lab.VIP4)
	var times [2][]time.Duration
	for range keystrokes {
		for i, keystroke := range []func() time.Duration{direct, terminated} {
			time.Sleep(5 * time.Millisecond) // as in typing, all programs sleep between two keys
			times[i] = append(times[i], keystroke())
		}
	}
	for i, way := range []string{"direct", "through the gateway"} {
		slices.Sort(times[i])
		t.Logf("keystroke %s: median %v, 90th percentile %v", way, times[i][keystrokes/2], times[i][keystrokes*9/10])
	}

	var memory [2]int
	for i := range memory { // the first half fills what the worker needs once
		for range sessions {
			w.openTerminal(lab.VIP4)()
		}
		memory[i] = workerMemory(w.World)
	}
	each := (memory[1] - memory[0]) / sessions
	t.Logf("the worker has %d KiB with %d idle sessions, and %d KiB for each further one", memory[0], sessions, each)
}

// workerMemory returns the worker's resident memory in KiB, without its program.
func workerMemory(w *world.World) (kibibytes int) {
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", st.Workers.Processes[0].PID))
	w.Must(err)
	_, value, _ := strings.Cut(string(text), "RssAnon:")
	_, err = fmt.Sscan(value, &kibibytes)
	w.Must(err)
	return kibibytes
}

// TestDrainProbesTheWorkersLegs cuts the backup's power just before a drain, while its last check has still passed.
func TestDrainProbesTheWorkersLegs(t *testing.T) {
	t.Parallel()
	w := newSSHWorld(t)
	w.Reload(rig.Config{Services: []rig.Service{{Name: "ssh", Ports: "22", Extra: w.keys.Termination(2) + "\nhealth: {interval: 1m}"}}})
	keystroke := w.openTerminal(lab.VIP4)
	keystroke()
	_, err := w.Lab.Host("s2").PowerOff()
	w.Must(err)
	w.Refused("has not answered a probe", "server", "drain", "s1")
	w.WaitStates("s1 up, s2 up")
}
