package node

import (
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/sttcp/internal/node/host"
)

// TestStartWaitsForAnInterface checks that a start waits for a missing interface, and attaches the
// data plane to it before it adds a virtual IP.
func TestStartWaitsForAnInterface(t *testing.T) {
	cfg, w, l := testConfig(t), &world{gone: true}, &logs{}
	sig, wait := start(t, cfg, w, l)
	sig <- syscall.SIGTERM
	if err := wait(); err != nil {
		t.Error(err)
	}
	w.expect(t, "new proxy\nintercept\nno eth0\nprepare\nensure "+both+"\nannounce "+both+"\nstart proxy\nstop proxy\nremove "+both+"\nclose proxy")
}

// TestSignalEndsAStartThatWaits checks that a signal stops a node that waits for an interface, and
// that this is not an error.
func TestSignalEndsAStartThatWaits(t *testing.T) {
	for _, s := range []os.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGUSR2} {
		cfg, w, l := testConfig(t), &world{absent: true}, &logs{}
		sig := make(chan os.Signal, 2)
		sig <- syscall.SIGHUP // must not end the start
		sig <- s
		begin := time.Now()
		if err := run(t.Context(), cfg, l.options(), w.system(), sig); err != nil || time.Since(begin) > host.InterfaceLimit/2 {
			t.Errorf("%v: %v after %v", s, err, time.Since(begin))
		}
		w.expect(t, "new proxy\nintercept\nno eth0\nremove []\nclose proxy")
		nothingLeft(t, cfg)
	}
}

// TestInterfaceComesBack checks that the virtual IPs are restored after each change, and after the data plane.
func TestInterfaceComesBack(t *testing.T) {
	cfg, w, l := testConfig(t), &world{}, &logs{}
	sig, wait := start(t, cfg, w, l)
	for n := 2; n <= 3; n++ {
		w.changed("")
		for end := time.Now().Add(20 * time.Second); w.count("ensure "+both) < n && time.Now().Before(end); time.Sleep(time.Millisecond) {
		}
	}
	sig <- syscall.SIGTERM
	if err := wait(); err != nil {
		t.Error(err)
	}
	again := "prepare\nensure " + both + "\n"
	w.expect(t, "new proxy\nintercept\nensure "+both+"\nannounce "+both+"\nstart proxy\n"+again+again+"stop proxy\nremove "+both+"\nclose proxy")
}

// TestStartWithoutCapabilities checks that the error names what is missing. The kernel's own error suggests other causes.
func TestStartWithoutCapabilities(t *testing.T) {
	cfg, done := testConfig(t), make(chan error)
	go func() {
		runtime.LockOSThread() // capabilities belong to the thread, which ends with the goroutine
		err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &new([2]unix.CapUserData)[0])
		if err == nil {
			err = production.check(cfg)
		}
		done <- err
	}()
	if err := <-done; err == nil || !strings.Contains(err.Error(), "lacks CAP_BPF, CAP_NET_ADMIN") {
		t.Error(err)
	}
}
