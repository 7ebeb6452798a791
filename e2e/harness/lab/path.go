package lab

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxQueueTime is how long a frame may wait at a bottleneck. Further frames are dropped.
	maxQueueTime = 50 * time.Millisecond
	// reorderedBy is the default of Path.ReorderedBy.
	reorderedBy  = 5 * time.Millisecond
	socketBuffer = 16 << 20 // bytes
)

// Path describes what happens to the frames between a host and its switch, in each direction. The zero value is a short cable.
type Path struct {
	Delay time.Duration
	// Loss is the percentage of the frames that are dropped. With offloads, up to 64 KiB are lost with one frame.
	// ARP is spared, because a host gives up after three requests.
	Loss float64
	// SparesResets exempts RSTs from Loss. Nobody retransmits a RST, so its loss leaves a connection open at one end.
	SparesResets bool
	// Batch makes the frames arrive together at this interval, as from a network card that coalesces its interrupts.
	Batch time.Duration
	// Reordering is the percentage of the frames with data that arrive late, so that other frames overtake them.
	Reordering int
	// ReorderedBy is how late these frames arrive; 5 ms by default.
	ReorderedBy time.Duration
	// Mbits is the rate of a bottleneck with a bounded queue, in Mbit/s. Each connection has its own bottleneck, so transfers
	// can be compared side by side. Such a path has no offloads, and its delay is up to a millisecond longer.
	Mbits int
	// TracksWindows adds a firewall that drops TCP segments outside the window.
	TracksWindows bool
}

// SetPath applies p to the host's first cable, permanently. The host must not be isolated. A second call may only add loss.
func (h *Host) SetPath(p Path) (err error) {
	if onlyLoss := (Path{Loss: p.Loss, SparesResets: p.SparesResets}); p != onlyLoss {
		err = h.startRelays(p)
	}
	if err == nil && p.Loss > 0 {
		err = h.dropRandom(p)
	}
	if err != nil {
		return fmt.Errorf("set the path of %s: %w", h.Name, err)
	}
	return nil
}

// dropRandom drops a percentage of the frames. It drops them after they have left the relay, because the relay's packet
// socket receives incoming frames before nftables could drop them.
func (h *Host) dropRandom(p Path) error {
	rules := "add rule netdev %[1]s %[2]s ether type != arp numgen random mod 10000 < %.0[4]f drop"
	if p.SparesResets {
		rules = "add rule netdev %[1]s %[2]s tcp flags & rst != 0 accept; " + rules
	}
	for hook, dev := range map[string]string{"ingress": h.bridgePort(), "egress": h.port(0)} {
		_, err := h.Lab.net.Run(context.Background(), "nft", fmt.Sprintf(
			"add table netdev %[1]s; add chain netdev %[1]s %[2]s { type filter hook %[2]s device %[3]s priority 0; }; "+rules,
			h.Name, hook, dev, 100*p.Loss))
		if err != nil {
			return err
		}
	}
	return nil
}

// bridgePort returns the interface at which the host's first cable or its path ends in the switch.
func (h *Host) bridgePort() string { return cmp.Or(h.relayPort, h.port(0)) }

// startRelays leads the frames through this process, because not every kernel has netem. That adds about 0.1 ms, and more
// on a busy machine.
//
//	eth0 ==== s1.0 (relays) s1.relay ==== s1.switch, in the bridge
func (h *Host) startRelays(p Path) error {
	sw, cable, inner, port := h.Lab.net, h.port(0), h.Name+".relay", h.Name+".switch"
	err := sw.IP("link set %s nomaster\nlink add %s up master net%d type veth peer name %s\nlink set %[4]s up", cable, port, h.Networks[0], inner)
	if err != nil {
		return err
	}
	h.relayPort = port
	if h.Lab.opt.NoOffloads || p.Mbits > 0 {
		if err := errors.Join(h.noOffloads("eth0"), sw.noOffloads(inner), sw.noOffloads(port)); err != nil {
			return err
		}
	} else if err := h.Lab.removeCards(); err != nil {
		return err
	}
	hostSide, err1 := h.Lab.openPacketSocket(cable)
	switchSide, err2 := h.Lab.openPacketSocket(inner)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	firewall := newTracker()
	go newRelay(p, hostSide, switchSide).run(firewall)
	go newRelay(p, switchSide, hostSide).run(firewall)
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
