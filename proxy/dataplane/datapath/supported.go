package datapath

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/features"
	"golang.org/x/sys/unix"

	"sttcp/proxy/dataplane/datapath/attach"
	"sttcp/proxy/dataplane/datapath/bpffs"
)

// Supported checks whether the kernel has everything that the data plane needs.
// It loads the data plane in a new network namespace.
func Supported() error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine, and the namespace with the thread
		done <- trySupport()
	}()
	return <-done
}

func trySupport() error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("create network namespace: %w", err)
	}
	dir, err := os.MkdirTemp("", "sttcp-try-")
	if err != nil {
		return err
	}
	defer os.Remove(dir)
	d, err := Open(Config{Dir: filepath.Join(dir, "bpf"), Connections: 1})
	if err != nil {
		return errors.Join(err, bpffs.Dir(filepath.Join(dir, "bpf")).Remove())
	}
	return errors.Join(attach.Steer(d.pins, d.objs.Steer), d.Remove())
}

// causeOfRefusal returns the most likely reason why the kernel refused to load the data plane with a table of the given size.
func causeOfRefusal(spec *ebpf.CollectionSpec, connections uint32, refusal error) string {
	if rejected, isOfVerifier := errors.AsType[*ebpf.VerifierError](refusal); isOfVerifier && slices.ContainsFunc(rejected.Log, needsJIT.MatchString) {
		return "the eBPF JIT compiler is off (sysctl -w net.core.bpf_jit_enable=1)"
	}
	if errors.Is(refusal, unix.ENOMEM) {
		return fmt.Sprintf("not enough memory for %d connections (lower node.max_connections)", connections)
	}
	if helper, isMissing := missingHelper(spec); isMissing {
		return fmt.Sprintf("this kernel lacks the eBPF helper %v, which is available in Linux 6.1", helper)
	}
	if errors.Is(refusal, unix.EPERM) {
		return "a security policy forbids eBPF, such as seccomp, SELinux or a user namespace"
	}
	return "this kernel refuses to load the data plane (docs/HOST.md lists the requirements)"
}

// needsJIT matches the verifier's messages about a program that the interpreter cannot run (kernel/bpf/verifier.c).
var needsJIT = regexp.MustCompile(`non-JITed|JIT is required`)

// missingHelper returns a helper function that a program calls, and that the kernel does not have.
func missingHelper(spec *ebpf.CollectionSpec) (helper asm.BuiltinFunc, isMissing bool) {
	for _, program := range spec.Programs {
		for _, i := range program.Instructions {
			helper = asm.BuiltinFunc(i.Constant)
			if i.IsBuiltinCall() && errors.Is(features.HaveProgramHelper(program.Type, helper), ebpf.ErrNotSupported) {
				return helper, true
			}
		}
	}
	return 0, false
}
