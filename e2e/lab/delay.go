package lab

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxFrame is the size of a frame with offloads: 64 KiB, and the headers of Ethernet and virtio.
	maxFrame = 64<<10 + 256
	// queuedFrames is the number of frames that a delayed cable holds in each direction. It drops further ones.
	queuedFrames = 4096
	socketBuffer = 16 << 20 // bytes
)

// Delay delays each frame on the first cable in both directions, for good. Call it once for a host, while the
// host is not isolated. Frames keep their order. A relay in this process holds them, because not every kernel has
// netem; it adds about 0.1 ms, and more on a busy machine.
//
//	eth0 ==== s1.0 (relay) s1.relay ==== s1.switch, in the bridge
func (h *Host) Delay(each time.Duration) error {
	sw, cable, relay, port := h.Lab.net, h.port(0), h.Name+".relay", h.Name+".switch"
	err := sw.IP("link set %s nomaster\nlink add %s up master net%d type veth peer name %s\nlink set %[4]s up", cable, port, h.Networks[0], relay)
	if err == nil && h.Lab.opt.NoOffloads {
		err = errors.Join(sw.noOffloads(relay), sw.noOffloads(port))
	}
	if err != nil {
		return fmt.Errorf("delay the cable of %s: %w", h.Name, err)
	}
	h.relayPort = port
	hostSide, err1 := h.Lab.openPacketSocket(cable)
	switchSide, err2 := h.Lab.openPacketSocket(relay)
	if err := errors.Join(err1, err2); err != nil {
		return fmt.Errorf("delay the cable of %s: %w", h.Name, err)
	}
	go forward(hostSide, switchSide, each)
	go forward(switchSide, hostSide, each)
	return nil
}

// openPacketSocket opens a socket for all frames of an interface of the switches. Close closes it. Each frame
// has a virtio header, so that it keeps its offloads.
func (l *Lab) openPacketSocket(dev string) (socket *os.File, err error) {
	err = l.net.Do(func() error {
		i, err := net.InterfaceByName(dev)
		if err != nil {
			return err
		}
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		socket = os.NewFile(uintptr(fd), dev)
		l.sockets = append(l.sockets, socket)
		all := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
		return errors.Join(
			unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1),
			unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, socketBuffer),
			unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, socketBuffer),
			unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: i.Index}))
	})
	if err != nil {
		return nil, fmt.Errorf("open packet socket on %s: %w", dev, err)
	}
	return socket, nil
}

// forward sends each frame of one socket to the other one after a delay, until the first socket is closed.
func forward(from, to *os.File, delay time.Duration) {
	type frame struct {
		data []byte
		due  time.Time
	}
	queue := make(chan frame, queuedFrames)
	defer close(queue)
	go func() {
		for f := range queue {
			sleepUntil(f.due)
			_, _ = to.Write(f.data) // an unplugged cable drops the frame
		}
	}()
	for buffer := make([]byte, maxFrame); ; {
		n, err := from.Read(buffer)
		if errors.Is(err, unix.ENETDOWN) { // reported once when the cable is unplugged
			continue
		}
		if err != nil {
			return
		}
		select {
		case queue <- frame{bytes.Clone(buffer[:n]), time.Now().Add(delay)}:
		default:
		}
	}
}

// sleepUntil is more exact than time.Sleep, which takes at least a millisecond in an idle process.
func sleepUntil(due time.Time) {
	for left := time.Until(due); left > 0; left = time.Until(due) {
		pause := unix.NsecToTimespec(left.Nanoseconds())
		_ = unix.Nanosleep(&pause, nil) // a signal ends it early
	}
}
