package datapath

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"sttcp/proxy/plane/datapath/attach"
	"sttcp/proxy/types/conn"
)

// Steer directs the SYNs for all services to the given listening sockets, one for each IP version. SYNs for services with TLS
// or SSH termination go to workerListeners. The effect lasts until the sockets are closed everywhere, or Remove is called.
// Call it in the gateway's network namespace.
func (d *Datapath) Steer(listeners, workerListeners []int) error {
	if err := errors.Join(putListeners(d.objs.Listeners, listeners), putListeners(d.objs.WorkerListeners, workerListeners)); err != nil {
		return fmt.Errorf("steer SYNs: add listener: %w", err)
	}
	if err := attach.Steer(d.pins, d.objs.Steer); err != nil {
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
