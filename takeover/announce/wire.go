package announce

import (
	"encoding/binary"
	"errors"
	"fmt"
	"unsafe"

	"github.com/mdlayher/socket"
	"golang.org/x/sys/unix"
)

// frameSender sends frames on the interfaces of a network namespace. Its socket is not bound to an interface, so it
// also works with recreated ones. Its methods may be called concurrently.
type frameSender struct{ out *socket.Conn }

// openWire returns a frameSender that also receives the frames of an Ethernet protocol, or none if protocol is 0.
func openWire(protocol uint16) (*frameSender, error) {
	protocol = binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, protocol))
	out, err := socket.Socket(unix.AF_PACKET, unix.SOCK_RAW, int(protocol), "announcer", nil)
	if err != nil {
		return nil, fmt.Errorf("open packet socket: %w", err)
	}
	return &frameSender{out}, nil
}

func (s *frameSender) close() error { return s.out.Close() }

// device is the current state of an interface.
type device struct {
	index int
	mac   mac
	up    bool // IFF_UP and IFF_RUNNING
}

// device looks up an interface. It uses ioctl, because netlink requests wait for the kernel's RTNL lock.
func (s *frameSender) device(name string) (d device, err error) {
	req, err := unix.NewIfreq(name)
	if err != nil {
		return d, fmt.Errorf("look up interface %q: %w", name, err)
	}
	err = s.control(func(fd int) error {
		if err := unix.IoctlIfreq(fd, unix.SIOCGIFINDEX, req); err != nil {
			return err
		}
		d.index = int(req.Uint32())
		if err := unix.IoctlIfreq(fd, unix.SIOCGIFFLAGS, req); err != nil {
			return err
		}
		d.up = req.Uint16()&(unix.IFF_UP|unix.IFF_RUNNING) == unix.IFF_UP|unix.IFF_RUNNING
		if err := unix.IoctlIfreq(fd, unix.SIOCGIFHWADDR, req); err != nil {
			return err
		}
		// struct ifreq contains the name and a sockaddr with the hardware address.
		d.mac = mac((*[unix.IFNAMSIZ + 8]byte)(unsafe.Pointer(req))[unix.IFNAMSIZ+2:])
		return nil
	})
	if err != nil {
		return device{}, fmt.Errorf("look up interface %s: %w", name, err)
	}
	return d, nil
}

// send queues a frame without waiting.
func (s *frameSender) send(d device, frame []byte) error {
	to := &unix.SockaddrLinklayer{Ifindex: d.index, Protocol: binary.NativeEndian.Uint16(frame[12:])}
	err := s.control(func(fd int) error { return unix.Sendto(fd, frame, unix.MSG_DONTWAIT, to) })
	if errors.Is(err, unix.ENOBUFS) {
		return fmt.Errorf("queue of the interface is full: %w", err)
	}
	return err
}

// control calls f with the socket's file descriptor.
func (s *frameSender) control(f func(fd int) error) error {
	raw, err := s.out.SyscallConn()
	if err != nil {
		return err
	}
	var inner error
	err = raw.Control(func(fd uintptr) { inner = f(int(fd)) })
	return errors.Join(err, inner)
}
