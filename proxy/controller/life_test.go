package controller

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	netlab "sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/intercept"
	"sttcp/proxy/support/wait"
)

// gatewayFile is an environment variable with the path of a configuration file. If it is set, the test binary
// runs as a gateway.
const gatewayFile = "STTCP_PLANE_TEST"

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == intercept.KeeperCommand {
		if err := intercept.RunKeeper(nil); err != nil {
			os.Exit(1)
		}
		return
	}
	if file := os.Getenv(gatewayFile); file != "" {
		if err := runGateway(file); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// runGateway runs a gateway until it gets a signal. SIGUSR2 leaves the connections to the next daemon, SIGTERM ends them.
func runGateway(file string) error {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGTERM, unix.SIGUSR2)
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	cfg, err := configs.Parse(file, text, configs.HostChecks{Interfaces: true, Files: true})
	if err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	p, err := New(cfg, log, log, nil)
	if err != nil {
		return err
	}
	if err := errors.Join(p.Intercept(), p.Start()); err != nil {
		return errors.Join(err, p.Close())
	}
	fmt.Println("ready")
	go serveOperations(p)
	if <-signals == unix.SIGUSR2 {
		n := p.Detach()
		fmt.Println("left", n)
	} else {
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		fmt.Println("cut", p.Stop(ctx))
	}
	return p.Close()
}

// lab is a network with a client (c), a gateway (g) and two servers (s1, s2).
type lab struct {
	*netlab.Lab
	prefix, dir string
}

func newLab(t *testing.T) *lab {
	t.Helper()
	hosts := append(netlab.Standard("s1", "s2"),
		netlab.Spec{Name: "c", Number: 10, Networks: []int{netlab.LAN}},
		netlab.Spec{Name: "g", Number: 1, Networks: []int{netlab.LAN}})
	l := &lab{dir: t.TempDir(), Lab: labtest.New(t, netlab.Options{Hosts: hosts})}
	l.prefix = filepath.Base(l.Dir)
	l.run(t, "ip -n NS-g route del default")
	l.run(t, "ip -n NS-g addr add 10.9.0.100/32 dev lo")
	return l
}

// run runs a command in which NS stands for the prefix of the network namespaces' names.
func (l *lab) run(t *testing.T, command string) string {
	t.Helper()
	fields := strings.Fields(strings.ReplaceAll(command, "NS", l.prefix))
	out, err := exec.Command(fields[0], fields[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", command, err, out)
	}
	return string(out)
}

// in calls f in a host's namespace. Sockets that f creates belong to this host.
func (l *lab) in(t *testing.T, host string, f func() error) {
	t.Helper()
	if err := l.Host(host).Do(f); err != nil {
		t.Fatal(err)
	}
}

// serve starts an echo server.
func (l *lab) serve(t *testing.T, host string) {
	t.Helper()
	l.serveWith(t, host, func(c net.Conn) { _, _ = io.Copy(c, c) })
}

func (l *lab) serveWith(t *testing.T, host string, handle func(net.Conn)) {
	t.Helper()
	l.in(t, host, func() error {
		listener, err := net.Listen("tcp", ":80")
		if err != nil {
			return err
		}
		t.Cleanup(func() { _ = listener.Close() })
		go func() {
			for {
				c, err := listener.Accept()
				if err != nil {
					return
				}
				go func() {
					handle(c)
					_ = c.Close()
				}()
			}
		}()
		return nil
	})
}

// gateway starts a daemon and waits until it is ready.
func (l *lab) gateway(t *testing.T) *gateway {
	t.Helper()
	return l.gatewayWith(t)
}

// gatewayWith is like gateway, with further keys for the service, each as a line of YAML.
func (l *lab) gatewayWith(t *testing.T, keys ...string) *gateway {
	t.Helper()
	file := filepath.Join(l.dir, "g.yaml")
	text := fmt.Sprintf(`
node: {name: g1, run_dir: %[1]q, state_dir: %[1]q, bpf_dir: "/sys/fs/bpf/%[2]s"}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - name: echo
        ports: [80]
        servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}]
        %[3]s
`, l.dir, l.prefix, strings.Join(append(netlab.UsualKeys(strings.Join(keys, "\n")), keys...), "\n        "))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("nsenter", "--net=/run/netns/"+l.prefix+"-g", os.Args[0])
	cmd.Env, cmd.Stderr = append(os.Environ(), gatewayFile+"="+file), os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	g := &gateway{cmd: cmd, in: in, out: bufio.NewScanner(out)}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	g.expect(t, "ready")
	return g
}

type gateway struct {
	cmd *exec.Cmd
	in  io.Writer // see serveOperations
	out *bufio.Scanner
}

func (g *gateway) expect(t *testing.T, line string) {
	t.Helper()
	if !g.out.Scan() || g.out.Text() != line {
		t.Fatalf("the gateway printed %q, want %q", g.out.Text(), line)
	}
}

// end sends a signal and waits until the daemon has ended.
func (g *gateway) end(t *testing.T, s syscall.Signal, line string) {
	t.Helper()
	if err := g.cmd.Process.Signal(s); err != nil {
		t.Fatal(err)
	}
	if line != "" {
		g.expect(t, line)
	}
	if err := g.cmd.Wait(); err != nil && s != unix.SIGKILL {
		t.Fatal(err)
	}
}

func (l *lab) dial(t *testing.T) (c net.Conn) {
	t.Helper()
	l.in(t, "c", func() (err error) {
		c, err = net.DialTimeout("tcp", "10.9.0.100:80", 10*time.Second)
		return err
	})
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// echo sends a line to an echo server and checks the response.
func echo(t *testing.T, c net.Conn, line string) {
	t.Helper()
	if err := c.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(c, line); err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	got := make([]byte, len(line))
	if _, err := io.ReadFull(c, got); err != nil || string(got) != line {
		t.Fatalf("%s: got %q, %v", line, got, err)
	}
}

// TestLife checks that a connection survives when the daemon is killed and then a server is lost.
// After a clean stop, nothing of the gateway must be left on the host.
func TestLife(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.serve(t, "s1")
	l.serve(t, "s2")
	g := l.gateway(t)
	c := l.dial(t)
	echo(t, c, "served")
	g.end(t, unix.SIGKILL, "")
	echo(t, c, "the daemon was killed")
	echo(t, l.dial(t), "new clients are served without it")
	l.run(t, "ip -n NS-s1 link set eth0 down")
	echo(t, c, "a server is lost as well")
	g = l.gateway(t)
	echo(t, c, "the next daemon runs")
	echo(t, l.dial(t), "and serves new clients")
	g.end(t, unix.SIGUSR2, "left 3")
	echo(t, c, "the daemon has left the connections")
	g = l.gateway(t)
	g.end(t, unix.SIGTERM, "cut 3")
	if err := c.SetDeadline(time.Now().Add(10 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("after the stop: %v, want a reset", err)
	}
	left := l.run(t, "ip netns exec NS-g nft list ruleset") + l.run(t, "ip -n NS-g rule show proto 173") + l.run(t, "ip -n NS-g -o link show type veth")
	left = strings.ReplaceAll(left, l.prefix, "NS") // eth0 names the namespace of the lab's switch
	if strings.Contains(left, "sttcp") || strings.Contains(left, "7973") {
		t.Errorf("left on the host:\n%s", left)
	}
	if _, err := os.Stat("/sys/fs/bpf/" + l.prefix); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("pins are left: %v", err)
	}
}

// TestInterception checks that new connections come in by the TPROXY rule, also while no daemon runs, and by sk_lookup
// while the table is missing. The daemon must restore the table.
func TestInterception(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.serve(t, "s1")
	l.serve(t, "s2")
	counter := regexp.MustCompile(`tproxy .* counter packets (\d+)`)
	counted := func() string { // "" if there is no rule
		if m := counter.FindStringSubmatch(l.run(t, "ip netns exec NS-g nft list ruleset")); m != nil {
			return m[1]
		}
		return ""
	}
	byRule := func(when string) {
		t.Helper()
		was := counted()
		echo(t, l.dial(t), when)
		if counted() == was {
			t.Errorf("%s: no TPROXY rule has counted the connection", when)
		}
	}
	g := l.gateway(t)
	byRule("after the start")
	l.run(t, "ip netns exec NS-g nft flush ruleset")
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := wait.Poll(ctx, func() bool { return counted() != "" }); err != nil {
		t.Errorf("wait for the restored table: %v", err)
	}
	byRule("after a reload of the firewall")
	g.end(t, unix.SIGKILL, "")
	byRule("without a daemon")
	l.run(t, "ip netns exec NS-g nft flush ruleset")
	echo(t, l.dial(t), "without a daemon and a table")
	g = l.gateway(t)
	byRule("with the next daemon")
	g.end(t, unix.SIGTERM, "cut 5")
	if counted() != "" {
		t.Error("the rule is left after a clean stop")
	}
}
