package lab_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gopacket/gopacket/layers"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig/content"
)

// TestMain is also the program that TestKilledMaker starts and kills.
func TestMain(m *testing.M) {
	if os.Getenv("LAB_TEST_MAKER") == "" {
		os.Exit(m.Run())
	}
	l, err := lab.New(lab.Options{Hosts: lab.Standard("s1")})
	if err == nil {
		_, err = l.Host("s1").Start("family", exec.Command("sh", "-c", "sleep 1000 & sleep 1000"))
	}
	fmt.Println(filepath.Base(l.Dir), err)
	select {}
}

// listen makes a host send back what it receives on port 7.
func listen(t *testing.T, h *lab.Host) {
	t.Helper()
	var ln net.Listener
	labtest.Must(t, h.Do(func() (err error) {
		ln, err = net.Listen("tcp", ":7")
		return err
	}))
	t.Cleanup(func() { _ = ln.Close() })
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(c, c) }()
		}
	}()
}

func dial(t *testing.T, h *lab.Host, to netip.Addr) net.Conn {
	t.Helper()
	c, err := h.Dial(t.Context(), "tcp", netip.AddrPortFrom(to, 7).String())
	labtest.Must(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// answers sends a byte and waits until it comes back.
func answers(c net.Conn, patience time.Duration) error {
	b := []byte{1}
	_, err := c.Write(b)
	err = errors.Join(err, c.SetReadDeadline(time.Now().Add(patience)))
	_, failed := c.Read(b)
	return errors.Join(err, failed)
}

// TestNetwork connects through the router with IPv4 and IPv6, and breaks the cable in each way.
func TestNetwork(t *testing.T) {
	t.Parallel()
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("rc", "router", "s1"), NoOffloads: true, CongestionControl: "reno"})
	rc, s1 := l.Host("rc"), l.Host("s1")
	listen(t, s1)
	seen := labtest.Capture(t, s1)
	for _, addr := range []netip.Addr{s1.Addr4(), s1.Addr6()} {
		for _, fault := range []func() (func() error, error){s1.Unplug, s1.Isolate} {
			c := dial(t, rc, addr)
			labtest.Must(t, answers(c, 10*time.Second))
			repair, err := fault()
			labtest.Must(t, err)
			if err := answers(c, 150*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatalf("read over a broken cable: %v", err)
			}
			labtest.Must(t, repair())
			labtest.Must(t, answers(c, 10*time.Second))
		}
	}
	packets := seen.Packets()
	opened := 0
	for _, p := range packets {
		if tcp, ok := p.TransportLayer().(*layers.TCP); ok && tcp.SYN && !tcp.ACK {
			opened++
		}
	}
	if opened != 4 {
		t.Errorf("captured %d SYNs of 4 connections", opened)
	}
	labtest.Must(t, rc.SetPath(lab.Path{Loss: 99}))
	if err := answers(dial(t, s1, s1.Addr4()), 10*time.Second); err != nil {
		t.Error(err)
	}
	soon, cancel := context.WithTimeout(t.Context(), time.Second/2)
	defer cancel()
	if c, err := rc.Dial(soon, "tcp", dial(t, s1, s1.Addr4()).RemoteAddr().String()); err == nil && answers(c, time.Second) == nil {
		t.Error("a request passes a cable that loses nearly everything")
	}
}

// TestDelay checks that a delayed cable delays, carries large frames, and can still be broken.
func TestDelay(t *testing.T) {
	t.Parallel()
	const delay = 20 * time.Millisecond
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("client", "s1")})
	s1 := l.Host("s1")
	listen(t, s1)
	labtest.Must(t, s1.SetPath(lab.Path{Delay: delay}))
	for _, fault := range []func() (func() error, error){s1.Unplug, s1.Isolate} {
		c := dial(t, l.Host("client"), s1.Addr4())
		began := time.Now()
		labtest.Must(t, answers(c, 10*time.Second))
		if took := time.Since(began); took < 2*delay { // a busy machine cannot make it shorter
			t.Errorf("a round trip took only %v", took)
		}
		sent := content.Content{Size: 1 << 20}
		go func() { _, _ = io.Copy(c, sent.Reader()) }() // an error shows as missing data
		labtest.Must(t, sent.Check(c))
		repair, err := fault()
		labtest.Must(t, err)
		if err := answers(c, 10*delay); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("read over a broken cable: %v", err)
		}
		labtest.Must(t, repair())
		labtest.Must(t, answers(c, 10*time.Second))
	}
}

// TestBottleneck checks that a path with all its properties carries a stream, and not faster than its rate.
func TestBottleneck(t *testing.T) {
	t.Parallel()
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("client", "s1")})
	s1 := l.Host("s1")
	listen(t, s1)
	labtest.Must(t, s1.SetPath(lab.Path{Delay: time.Millisecond, Loss: 1, Reordering: 2, Mbits: 1}))
	c, began := dial(t, l.Host("client"), s1.Addr4()), time.Now()
	megabit := content.Content{Size: 1e6 / 8}
	go func() { _, _ = io.Copy(c, megabit.Reader()) }() // an error shows as missing data
	labtest.Must(t, megabit.Check(c))
	if took := time.Since(began); took < time.Second { // a busy machine cannot make it shorter
		t.Errorf("a megabit took only %v", took)
	}
}

func TestProcessorTime(t *testing.T) {
	t.Parallel()
	h := labtest.EmptyHost(t)
	if used, err := h.ProcessorTime(); used != 0 || err != nil {
		t.Fatalf("a host without programs has used %v: %v", used, err)
	}
	_, err := h.Start("sleep", exec.Command("sleep", "1h"))
	labtest.Must(t, err)
	labtest.Must(t, lab.Until(t.Context(), "the program's start to count", func() error {
		if used, err := h.ProcessorTime(); used == 0 {
			return errors.Join(errors.New("it has used no time"), err)
		}
		return nil
	}))
}

// left lists the namespaces, mounts and files that remain of a lab.
func left(t *testing.T, id string) string {
	t.Helper()
	names, err := filepath.Glob("/run/netns/" + id + "-*")
	labtest.Must(t, err)
	mounts, err := os.ReadFile("/proc/self/mounts")
	labtest.Must(t, err)
	if strings.Contains(string(mounts), id+"/") {
		names = append(names, "mounts")
	}
	if _, err := os.Stat(filepath.Join(os.TempDir(), id)); err == nil {
		names = append(names, "files")
	}
	return strings.Join(names, " ")
}

// TestProcesses checks that Kill ends a program with its children, and that Close leaves nothing.
func TestProcesses(t *testing.T) {
	t.Parallel()
	l := labtest.New(t, lab.Options{Hosts: lab.Standard("s1")})
	s1 := l.Host("s1")
	p, err := s1.Start("family", exec.Command("sh", "-c", "echo hello; sleep 1000 & sleep 1000"))
	labtest.Must(t, err)
	labtest.Must(t, lab.Until(t.Context(), "output", func() error {
		if p.Log() != "hello\n" {
			return errors.New(p.Log())
		}
		return nil
	}))
	labtest.Must(t, p.Kill())
	pids, err := exec.Command("ip", "netns", "pids", s1.Namespace).Output()
	if p.Running() || err != nil || strings.Trim(string(pids), "\n") != "" {
		t.Errorf("processes %q are left, %v", pids, err)
	}
	labtest.Must(t, os.Mkdir(l.Dir+"/bpf", 0o755))
	labtest.Must(t, unix.Mount("none", l.Dir+"/bpf", "tmpfs", 0, ""))
	_, err = s1.Start("other", exec.Command("sleep", "1000"))
	labtest.Must(t, err)
	labtest.Must(t, l.Close())
	if what := left(t, filepath.Base(l.Dir)); what != "" {
		t.Errorf("Close leaves %s", what)
	}
	if err := s1.Do(func() error { return nil }); err == nil {
		t.Error("a closed lab has hosts")
	}
}

// TestKilledMaker checks that a new lab removes the lab of a killed process.
func TestKilledMaker(t *testing.T) {
	labtest.New(t, lab.Options{})
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	maker := exec.CommandContext(ctx, "/proc/self/exe")
	maker.Env = append(os.Environ(), "LAB_TEST_MAKER=1")
	out, err := maker.StdoutPipe()
	labtest.Must(t, errors.Join(err, maker.Start()))
	var id, failed string
	if _, err := fmt.Fscan(out, &id, &failed); err != nil || failed != "<nil>" {
		t.Fatalf("the other process: %s, %v", failed, err)
	}
	labtest.New(t, lab.Options{})
	if left(t, id) == "" {
		t.Fatal("the lab of a live process was removed")
	}
	labtest.Must(t, maker.Process.Kill())
	_ = maker.Wait() // killed
	labtest.New(t, lab.Options{})
	if what := left(t, id); what != "" {
		t.Errorf("the next lab leaves %s", what)
	}
}
