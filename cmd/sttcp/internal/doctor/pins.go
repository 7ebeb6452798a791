package doctor

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// systemBPF is where hosts usually mount a bpffs.
const systemBPF = "/sys/fs/bpf"

// mountAdvice is the command that the report suggests. It checks first, because a second mount would hide other programs'
// pins.
const mountAdvice = "mountpoint -q " + systemBPF + " || mount -t bpf bpf " + systemBPF

// pins checks whether the data plane can be pinned, so that it survives the daemon.
func pins(h *checkInput) []finding {
	if h.cfg == nil {
		return []finding{checkPins(systemBPF, mountBPF, privateMounts())}
	}
	return []finding{checkPins(h.cfg.Node.BPFDir, mountBPF, privateMounts())}
}

// privateMounts reports whether the mount namespace of this process differs from its parent's, so that mounts disappear with the process.
func privateMounts() bool {
	ours, err := os.Readlink("/proc/self/ns/mnt")
	theirs, err1 := os.Readlink(fmt.Sprintf("/proc/%d/ns/mnt", os.Getppid()))
	return err == nil && err1 == nil && ours != theirs
}

// checkPins checks node.bpf_dir. If it is not on a bpffs, `run` mounts one there.
func checkPins(dir string, mount func() error, private bool) finding {
	at := nearest(dir)
	var st unix.Statfs_t
	err := unix.Statfs(at, &st)
	if err == nil && st.Type == unix.BPF_FS_MAGIC {
		if err = unix.Access(at, unix.W_OK); err == nil {
			return ok("node.bpf_dir %s is on a bpffs", dir)
		}
	} else if err == nil {
		if err = mount(); err == nil && private {
			return fail(mountAdvice+" on the host, and start this process in the host's mount namespace "+
				"(nsenter --net=, not ip netns exec)",
				"node.bpf_dir %s is not on a bpffs, and a bpffs mounted by this process would disappear with it, "+
					"together with the data plane", dir)
		}
		if err == nil {
			return ok("node.bpf_dir %s is not on a bpffs, but one can be mounted", dir)
		}
	}
	return fail(mountAdvice+" (in a container: bind-mount the host's "+systemBPF+"), run as root, or change node.bpf_dir",
		"the data plane cannot be pinned in node.bpf_dir %s (%v)", dir, err)
}

// mountBPF checks whether a bpffs can be mounted. It does not attach it to the file system.
func mountBPF() error {
	fs, err := unix.Fsopen("bpf", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return fmt.Errorf("fsopen: %w", err)
	}
	defer unix.Close(fs) // nothing was written
	if err := unix.FsconfigCreate(fs); err != nil {
		return fmt.Errorf("fsconfig: %w", err)
	}
	mnt, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("fsmount: %w", err)
	}
	return unix.Close(mnt)
}
