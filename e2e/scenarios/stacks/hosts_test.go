package stacks

import (
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/world"
)

// stack is an implementation of TCP: the host's kernel with some settings, or a program of testdata.
type stack struct {
	name    string
	sysctls []string
	program string // its path; empty: the kernel
}

var (
	linux     = stack{name: "Linux"}
	bareLinux = stack{name: "bare Linux",
		sysctls: []string{"net.ipv4.tcp_timestamps=0", "net.ipv4.tcp_sack=0", "net.ipv4.tcp_window_scaling=0"}}
)

// compileStack compiles the program for a library. It skips a test in its short form.
func compileStack(t *testing.T, name, library string) stack {
	t.Helper()
	labtest.NeedRoot(t)
	if !labtest.Full() {
		t.Skip("the test needs the libraries of other stacks: run `make test-full-scenarios`")
	}
	program := filepath.Join(t.TempDir(), library)
	gcc := exec.Command("gcc", "-O2", "-Wall", "-isystem", "/usr/include/lwip", "-o", program, "testdata/"+library+".c", "-l"+library)
	if out, err := gcc.CombinedOutput(); err != nil {
		t.Fatalf("compile %s, which needs the packages gcc and lib%s-dev: %v\n%s", name, library, err, out)
	}
	// The socket between the stack and the host's programs must not swallow a whole download.
	return stack{name, []string{"net.ipv4.tcp_wmem=4096 65536 65536"}, program}
}

// install gives a host the stack. testdata/stack.h describes peer and ports.
func (s stack) install(w *world.World, h *lab.Host, peer string, ports []int) {
	w.Helper()
	w.Must(h.Sysctl(s.sysctls...))
	if s.program == "" {
		return
	}
	w.Must(h.IP("addr flush dev eth0")) // so that the kernel does not answer too
	args := []string{h.Addr4().String(), peer}
	for _, port := range ports {
		args = append(args, fmt.Sprint(port))
	}
	p, err := h.Start("stack", exec.Command(s.program, args...))
	w.Must(err)
	lab.Renice(p.PID, -20) // like a kernel, the stack must answer health checks while programs keep the processors busy
}

// installServer lets the stack accept the connections for a host's programs.
func (s stack) installServer(w *world.World, h *lab.Host, ports ...int) {
	w.Helper()
	s.install(w, h, "serve", ports)
}

// installClient returns the address at which a host's programs reach ports of the virtual IP through the stack.
func (s stack) installClient(w *world.World, h *lab.Host, ports ...int) netip.Addr {
	w.Helper()
	s.install(w, h, lab.VIP4.String(), ports)
	if s.program == "" {
		return lab.VIP4
	}
	for _, port := range ports {
		w.Must(h.WaitListen(w.Ctx, port))
	}
	return netip.MustParseAddr("127.0.0.1")
}
