package datapath

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/attach"
)

// After a restart, a container has a new network namespace but still the pins of the old one. The program
// `steer` must be attached to the new namespace.
func TestSteerInNewNamespace(t *testing.T) {
	labtest.NeedRoot(t)
	dir := pinDir(t)
	for range 2 {
		newHost(t).do(t, func() error {
			d, err := Open(Config{Dir: dir, Connections: 64})
			if err != nil {
				return err
			}
			defer d.Close()
			if err := attach.Steer(d.pins, d.objs.Steer); err != nil {
				return err
			}
			l, err := link.LoadPinnedLink(filepath.Join(dir, "link_steer"), nil)
			if err != nil {
				return err
			}
			defer l.Close()
			info, err := l.Info()
			var ns unix.Stat_t
			if err := errors.Join(err, unix.Stat("/proc/thread-self/ns/net", &ns)); err != nil {
				return err
			}
			if at := info.NetNs().NetnsInode; uint64(at) != ns.Ino {
				t.Errorf("attached to namespace %d, want %d", at, ns.Ino)
			}
			return nil
		})
	}
}
