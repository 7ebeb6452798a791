package datapath

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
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
		return fmt.Errorf("make network namespace: %w", err)
	}
	dir, err := os.MkdirTemp("", "sttcp-try-")
	if err != nil {
		return err
	}
	defer os.Remove(dir)
	d, err := Open(Config{Dir: filepath.Join(dir, "bpf"), Connections: 1})
	if err != nil {
		return errors.Join(err, removeDir(filepath.Join(dir, "bpf")))
	}
	return errors.Join(d.attachSteer(), d.Remove())
}

// ProgramsBefore returns the names of other tc programs that get an interface's packets before the data plane. If
// one of them accepts, drops or redirects a packet, the data plane does not get it.
func ProgramsBefore(ifindex int) (names []string, err error) {
	filters, err := netlink.FilterList(&netlink.GenericLink{LinkAttrs: netlink.LinkAttrs{Index: ifindex}}, netlink.HANDLE_MIN_INGRESS)
	if err != nil {
		return nil, fmt.Errorf("list filters of interface %d: %w", ifindex, err)
	}
	for _, f := range filters {
		if f.Attrs().Priority >= filterPriority {
			continue
		}
		name := f.Type()
		if b, ok := f.(*netlink.BpfFilter); ok && b.Name != "" {
			name = b.Name
		}
		names = append(names, fmt.Sprintf("%s (priority %d)", name, f.Attrs().Priority))
	}
	names = slices.Compact(names) // some types of filters are listed several times
	// Since Linux 6.6, programs can also be attached by tcx. These run before all filters.
	tcx, err := link.QueryPrograms(link.QueryOptions{Target: ifindex, Attach: ebpf.AttachTCXIngress})
	if err != nil {
		return names, nil
	}
	for _, x := range tcx.Programs {
		name := fmt.Sprintf("program %d", x.ID)
		if p, err := ebpf.NewProgramFromID(x.ID); err == nil {
			if info, err := p.Info(); err == nil {
				name = info.Name
			}
			p.Close()
		}
		names = append(names, name+" (tcx)")
	}
	return names, nil
}
