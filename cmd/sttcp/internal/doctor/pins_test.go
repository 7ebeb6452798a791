package doctor

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
)

// TestCheckPins checks directories on a bpffs, and others where one can or cannot be mounted.
func TestCheckPins(t *testing.T) {
	tmp := t.TempDir()
	fs := bpffs(t)
	can, cannot := func() error { return nil }, func() error { return errors.New("not permitted") }
	for _, c := range []struct {
		dir   string
		mount func() error
		own   bool
		want  string
	}{
		{tmp, can, false, "ok   node.bpf_dir " + tmp + " is not on a bpffs, but one can be mounted"},
		{tmp + "/a/b", can, false, "ok   "},
		{tmp, can, true, "FAIL node.bpf_dir " + tmp + " is not on a bpffs, and a bpffs mounted by this process would disappear with it"},
		{tmp, cannot, false, "FAIL the data plane cannot be pinned in node.bpf_dir " + tmp + " (not permitted): mountpoint -q"},
		{fs + "/none/here", cannot, true, "ok   node.bpf_dir " + fs + "/none/here is on a bpffs"},
	} {
		if got := checkPins(c.dir, c.mount, c.own).String(); !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: %s, want %s", c.dir, got, c.want)
		}
	}
}

// bpffs mounts a bpffs that is not in the file system tree, and returns a path to it.
func bpffs(t *testing.T) string {
	t.Helper()
	labtest.NeedRoot(t)
	fs, err := unix.Fsopen("bpf", unix.FSOPEN_CLOEXEC)
	if err == nil {
		defer unix.Close(fs)
		err = unix.FsconfigCreate(fs)
	}
	if err != nil {
		t.Fatal(err)
	}
	mnt, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Close(mnt) })
	return fmt.Sprintf("/proc/self/fd/%d", mnt)
}

// TestPrivateMounts checks that this process has the mount namespace of its parent.
func TestPrivateMounts(t *testing.T) {
	if privateMounts() {
		t.Error("the test is said to have a view of the file system of its own")
	}
}

// No test may run on the main thread. That thread never ends, and /proc/self shows its mount namespace.
func init() { runtime.LockOSThread() }

// TestMountBPF checks that mountBPF succeeds and leaves no mount. It has a mount namespace of its own, because the tests
// of other packages mount at the same time.
func TestMountBPF(t *testing.T) {
	in(t, func() error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return err
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return err
		}
		before, err := mountPoints()
		if err := errors.Join(err, mountBPF()); err != nil {
			return err
		}
		after, err := mountPoints()
		for id, at := range after { // a mount still disappears if another test removes its mount point
			if before[id] == "" {
				t.Errorf("mounted: %s", at)
			}
		}
		return err
	})
}

// mountPoints returns the mount points of the calling thread by the IDs of their mounts.
func mountPoints() (map[string]string, error) {
	text, err := os.ReadFile("/proc/thread-self/mountinfo")
	all := map[string]string{}
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line) // see proc_pid_mountinfo(5)
		all[fields[0]] = fields[4]
	}
	return all, err
}
