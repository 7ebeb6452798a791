package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"sttcp/proxy/types/conn"
)

// Steer directs the SYNs for all services to the given listening sockets, one for each IP version. SYNs for services with TLS
// or SSH termination go to workerListeners. The effect lasts until the sockets are closed everywhere, or Remove is called.
// Call it in the gateway's network namespace.
func (d *Datapath) Steer(listeners, workerListeners []int) error {
	if err := errors.Join(putListeners(d.objs.Listeners, listeners), putListeners(d.objs.WorkerListeners, workerListeners)); err != nil {
		return fmt.Errorf("steer SYNs: add listener: %w", err)
	}
	if err := d.attachSteer(); err != nil {
		return fmt.Errorf("steer SYNs: %w", err)
	}
	return nil
}

// putListeners writes each listening socket to the place of its IP version in a map.
func putListeners(m *ebpf.Map, listeners []int) error {
	for _, fd := range listeners {
		family, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
		if err == nil {
			err = m.Put(uint32(conn.Flag(family == unix.AF_INET6)), uint64(fd))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// attachSteer attaches the data plane's program `steer` to the network namespace. It removes the attachment of a
// former daemon, which may be to another namespace if the gateway runs in a container.
func (d *Datapath) attachSteer() error {
	ns, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer ns.Close()
	l, err := link.AttachNetNs(int(ns.Fd()), d.objs.Steer)
	if err != nil {
		return fmt.Errorf("attach to network namespace: %w", err)
	}
	defer l.Close()
	path := filepath.Join(d.cfg.Dir, "link_steer")
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return l.Pin(path)
}
