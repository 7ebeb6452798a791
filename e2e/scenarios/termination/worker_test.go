package termination

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// workerWorld has the test server behind the service "tls", and sshd behind the service "ssh".
type workerWorld struct {
	*world.World
	config rig.Config
	cert   cert.Cert
	keys   *rig.SSHKeys
	before string // the footprint of the gateway's host before its start
}

// newWorkerWorld starts the gateway with further keys.
func newWorkerWorld(t *testing.T, extra string) *workerWorld {
	w := prepareWorkerWorld(t, extra)
	w.MustStart(w.config)
	return w
}

// prepareWorkerWorld starts only the servers.
func prepareWorkerWorld(t *testing.T, extra string) *workerWorld {
	t.Parallel()
	w := &workerWorld{World: world.New(t, lab.Options{})}
	var err error
	w.keys, err = rig.NewSSHKeys(w.Lab.Dir)
	w.Must(err)
	w.renew()
	w.Serve(world.TestServer(7))
	for _, host := range []string{"s1", "s2"} {
		_, err := rig.StartSSHD(w.Ctx, w.Lab.Host(host), w.keys, "")
		w.Must(err)
	}
	const calm = "\nhealth: {timeout: 5s}\nlag: {limit: 20s}" // these tests lose no server by chance
	w.config = rig.Config{Extra: extra, Services: []rig.Service{
		{Name: "tls", Ports: "7", Extra: fmt.Sprintf("tls: {cert: %s/www.pem, key: %[1]s/www.key}", w.Lab.Dir) + calm},
		{Name: "ssh", Ports: "22", Extra: w.keys.Termination(2) + calm},
	}}
	w.before = w.Footprint()
	return w
}

// renew replaces the certificate on disk. New clients accept only the new one.
func (w *workerWorld) renew() {
	w.cert = cert.New("www")
	w.Must(w.cert.Write(w.Lab.Dir + "/www"))
}

// mirror is an encrypted connection whose server sends back all that it gets.
type mirror struct {
	socket net.Conn
	io.Writer
	io.Closer
	lines *bufio.Reader
	ended func() error // returns how the connection has ended
}

func (w *workerWorld) dialTLS() *mirror {
	w.Helper()
	socket := w.Dial(lab.VIP4, 7).TCPConn
	conn := tls.Client(socket, w.cert.Client())
	_, err := fmt.Fprintln(conn, "echo")
	w.Must(err)
	m := &mirror{socket: socket, Writer: conn, Closer: conn, lines: bufio.NewReader(conn)}
	m.ended = func() error { _, err := io.Copy(io.Discard, m.lines); return err }
	w.reflect(m)
	return m
}

func (w *workerWorld) dialSSH() *mirror {
	w.Helper()
	socket := w.Dial(lab.VIP4, 22).TCPConn
	conn, channels, requests, err := ssh.NewClientConn(socket, "gateway", w.keys.ClientConfig())
	w.Must(err)
	session, err := ssh.NewClient(conn, channels, requests).NewSession()
	w.Must(err)
	input, inErr := session.StdinPipe()
	output, outErr := session.StdoutPipe()
	w.Must(errors.Join(inErr, outErr, session.Start("cat")))
	m := &mirror{socket: socket, Writer: input, Closer: conn, lines: bufio.NewReader(output), ended: session.Wait}
	w.reflect(m)
	return m
}

func (w *workerWorld) dialBoth() []*mirror {
	w.Helper()
	return []*mirror{w.dialTLS(), w.dialSSH()}
}

// reflect checks that connections work.
func (w *workerWorld) reflect(all ...*mirror) {
	w.Helper()
	for _, m := range all {
		fmt.Fprintln(m, "hello")
		if line, err := m.lines.ReadString('\n'); line != "hello\n" {
			w.Fatalf("%v answers %q, %v; the gateway: %s", m.socket.RemoteAddr(), line, err, w.Gateway.Log())
		}
	}
}

// checkBroken checks that connections end with an error.
func (w *workerWorld) checkBroken(all ...*mirror) {
	w.Helper()
	for _, m := range all {
		if err := m.ended(); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			w.Errorf("the connection to %v has ended with %v", m.socket.RemoteAddr(), err)
		}
	}
}

// waitWorkers waits for the states of the workers, such as "draining accepting".
func (w *workerWorld) waitWorkers(want string) (workers status.Workers) {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, "workers: "+want, func(st admin.Status) error {
		if st.Workers == nil {
			return errors.New("there are none")
		}
		workers = *st.Workers
		var states []string
		for _, p := range workers.Processes {
			states = append(states, p.State)
		}
		if got := strings.Join(states, " "); got != want {
			return fmt.Errorf("they are %s", got)
		}
		return nil
	}))
	return workers
}

// waitProtected waits until each service has a number of connections, all protected.
func (w *workerWorld) waitProtected(n int) {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, "protected connections", func(st admin.Status) error {
		for _, s := range st.Services {
			if s.Connections != n || s.ProtectedConnections != n || s.Termination != s.Name {
				return fmt.Errorf("%+v", s)
			}
		}
		return nil
	}))
}

func (w *workerWorld) waitEnd(m *mirror, end string) {
	w.Helper()
	w.Until("the end "+end, func() error { return w.Logged("connection ended", "client="+m.socket.LocalAddr().String(), "end="+end) })
}

// TestWorkerOutlivesDaemon keeps connections through a reload, an upgrade and a crash of the daemon. Then
// they must still survive their server. With STTCP_FULL, the upgrade changes the layout of the data plane's maps.
func TestWorkerOutlivesDaemon(t *testing.T) {
	var builds [2]string // the programs of the first daemon and of the next; "": this build
	if labtest.Full() {
		builds = world.UpgradeBuilds(t) // first, because it can outlast the clients' patience
	}
	w := prepareWorkerWorld(t, "")
	w.config.Program = builds[0]
	w.MustStart(w.config)
	all := w.dialBoth()
	w.renew()
	w.Operate("reload")
	all = append(all, w.dialBoth()...)
	w.waitWorkers("draining accepting")

	w.Must(w.Gateway.Signal(unix.SIGUSR2))
	w.WaitExit()
	w.reflect(all...)
	w.config.Program = builds[1]
	w.MustStart(w.config)
	w.reflect(all...)

	w.Must(w.Gateway.Crash())
	all = append(all, w.dialBoth()...)
	w.Must(w.Gateway.Restart())
	w.waitWorkers("draining draining draining accepting")
	w.waitProtected(3)

	primary, err := w.Gateway.Primary(w.Ctx, "ssh")
	w.Must(err)
	w.Must(w.Lab.Host(primary).KillAll())
	w.reflect(all...)
	for _, m := range all {
		w.Must(m.Close())
	}
	w.waitWorkers("accepting")
	w.waitEnd(all[1], "closed")
	w.CheckNoErrors()
	w.StopGateway()
	w.CheckGone(w.before)
}

// TestWorkerFails lets the worker hang and crash.
func TestWorkerFails(t *testing.T) {
	w := newWorkerWorld(t, "")
	all := w.dialBoth()
	pid := w.waitWorkers("accepting").Processes[0].PID
	w.Must(unix.Kill(pid, unix.SIGSTOP))
	w.waitWorkers("silent")
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	if st.Services[0].Protected || !slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Kind == status.WorkerFailed }) {
		t.Errorf("the status hides that the worker hangs: %+v", st)
	}
	waiting := tls.Client(w.Dial(lab.VIP4, 7).TCPConn, w.cert.Client())
	w.Must(unix.Kill(pid, unix.SIGKILL))
	w.Must(waiting.Handshake())
	w.checkBroken(all...)
	w.Must(waiting.Close())
	w.WaitNoConnections()
	w.dialBoth()
	if got := w.waitWorkers("accepting"); got.Restarts != 1 {
		t.Errorf("workers: %+v", got)
	}
	w.Must(w.Logged("the worker has failed", "killed"))
}

// TestWorkerOperations checks that commands and the stop include the worker's connections.
func TestWorkerOperations(t *testing.T) {
	w := newWorkerWorld(t, "drain: 1h")
	killed, kept := w.dialBoth(), w.dialBoth()
	w.waitProtected(2)
	for command, aboutBoth := range map[string]string{
		"status":      `note: services \w+, \w+.*with the gateway's machine`,
		"connections": `(?s)(with the gateway's machine.*){2}`,
	} {
		if text, err := w.Gateway.Command(w.Ctx, command); err != nil || !regexp.MustCompile(aboutBoth).MatchString(text) {
			t.Errorf("sttcp %s: %v: %s", command, err, text)
		}
	}
	if s := w.Service("ssh"); s.Accepted != 2 || s.BytesIn != 12 || s.BytesOut != 12 {
		t.Errorf("counters: %+v", s)
	}
	for _, m := range killed {
		w.Operate("connections", "kill", m.socket.LocalAddr().String())
		w.checkBroken(m)
		w.waitEnd(m, "killed")
	}

	w.Operate("service", "freeze", "ssh")
	fmt.Fprintln(kept[1], "frozen")
	w.Until("the input at the worker", func() error {
		if s := w.Service("ssh"); s.BytesIn != 19 {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
	w.reflect(kept[0], kept[0], kept[0]) // time in which a response could come
	if s := w.Service("ssh"); s.BytesOut != 12 {
		t.Errorf("a frozen service answers: %+v", s)
	}
	w.Operate("service", "thaw", "ssh")
	if line, err := kept[1].lines.ReadString('\n'); line != "frozen\n" {
		t.Fatalf("after the thaw: %q, %v", line, err)
	}

	w.Operate("server", "drain", "s1", "--timeout", "1m")
	w.Must(w.Lab.Host("s1").KillAll())
	w.reflect(kept...)
	if text, _ := w.Gateway.Command(w.Ctx, "server", "drain", "ssh/s2", "--yes", "--timeout=1s"); !strings.Contains(text, "not safe") {
		t.Errorf("the drain of an SSH connection's last server: %s", text)
	}

	pid := w.waitWorkers("accepting").Processes[0].PID
	w.Must(w.Gateway.Signal(unix.SIGTERM))
	w.waitWorkers("stopping")
	w.reflect(kept...)
	w.Must(w.Gateway.Signal(unix.SIGTERM))
	w.WaitExit()
	w.checkBroken(kept...)
	w.Must(w.Logged("msg=stopped", "connections_cut=2"))
	if unix.Kill(pid, 0) == nil {
		t.Error("the worker outlives a stop")
	}
	w.CheckGone(w.before)
}

// TestStopDeliversLastBytes stops the gateway when only its kernel has the rest of a response.
func TestStopDeliversLastBytes(t *testing.T) {
	w := prepareWorkerWorld(t, "drain: 1h")
	const size = 40_000
	buffers := map[string]string{world.ClientHost: "net.ipv4.tcp_rmem=4096 4096 4096", "g1": "net.ipv4.tcp_wmem=4096 1000000 1000000"}
	for host, setting := range buffers {
		_, err := w.Lab.Host(host).Run(w.Ctx, "sysctl", "-w", setting)
		w.Must(err)
	}
	w.MustStart(w.config)
	socket := w.Dial(lab.VIP4, 7)
	conn := tls.Client(socket.TCPConn, w.cert.Client())
	_, err := fmt.Fprintf(conn, "send %d 0s 1\n", size)
	w.Must(errors.Join(err, conn.CloseWrite(), socket.CloseWrite()))
	w.Until("the end in the data plane", func() error { return w.Logged("connection ended", "service=tls") })
	w.Must(w.Gateway.Signal(unix.SIGTERM))
	w.Until("the worker's end", func() error { return w.Logged("a worker has ended") })
	for range 20 { // the gateway must still run
		w.Service("tls")
	}
	if got, err := io.ReadAll(conn); len(got) != size || err != nil {
		t.Errorf("got %d bytes, %v", len(got), err)
	}
	w.WaitExit()
}

// TestWorkerFlood has 1,000 handshakes that never finish, from the address of the real clients, and room for 300.
func TestWorkerFlood(t *testing.T) {
	w := prepareWorkerWorld(t, "")
	file, err := w.config.Write(w.Lab.Host("g1"))
	w.Must(err)
	w.Must(os.WriteFile(strings.TrimSuffix(file, "yaml")+"env",
		[]byte("STTCP_NODE_WORKER_MAX_HANDSHAKES=300\nSTTCP_NODE_WORKER_HANDSHAKE_TIMEOUT=1h\n"), 0o600))
	w.MustStart(w.config)
	earlier := w.dialBoth()
	for range 500 {
		w.Must(w.Dial(lab.VIP4, 7).Send("\x16\x03\x01\x01"))
		w.Must(w.Dial(lab.VIP4, 22).Send("SSH-2.0-flood\r"))
	}
	w.Must(w.Gateway.Until(w.Ctx, "a full crowd", func(st admin.Status) error {
		a, b := st.Services[0], st.Services[1]
		if a.HalfOpen+b.HalfOpen != 300 || a.Ended["crowded_out"]+b.Ended["crowded_out"] != 700 {
			return fmt.Errorf("%+v", st.Services)
		}
		return nil
	}))
	w.dialBoth()
	w.reflect(earlier...)
}
