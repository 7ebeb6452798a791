package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The ends of the data plane's own veth pair.
const (
	relayOut = "sttcp-out"
	relayIn  = "sttcp-in"
)

// LookupInterface is the input interface that the data plane names when it looks up a route.
const LookupInterface = relayIn

// relay is the data plane's own veth pair. The daemon sends commands through it. The data plane sends packets through it
// that it has made from a command, and its ICMP errors.
type relay struct {
	out, in  int // interface indexes: a frame that is sent to out arrives at in
	splitter int // interface index, see cut.go
	socket   int // packet socket that sends frames to out
}

// openRelay opens the data plane's own interfaces, and creates them if necessary.
func openRelay(h *netlink.Handle) (*relay, error) {
	if _, err := h.LinkByName(relayOut); errors.As(err, new(netlink.LinkNotFoundError)) {
		if err := makeRelay(h); err != nil {
			return nil, err
		}
	}
	out, outErr := h.LinkByName(relayOut)
	in, inErr := h.LinkByName(relayIn)
	err := errors.Join(outErr, inErr)
	if err != nil {
		return nil, fmt.Errorf("find interfaces %s, %s: %w", relayOut, relayIn, err)
	}
	r := &relay{out: out.Attrs().Index, in: in.Attrs().Index}
	// Protocol 0: the socket receives nothing.
	if r.socket, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0); err != nil {
		return nil, fmt.Errorf("open packet socket: %w", err)
	}
	if err := unix.SetsockoptInt(r.socket, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1); err != nil {
		return nil, errors.Join(fmt.Errorf("enable offloads on packet socket: %w", err), r.close())
	}
	if err := r.openSplitter(h); err != nil {
		return nil, errors.Join(err, r.close())
	}
	return r, nil
}

// makeRelay creates the veth pair with forwarding enabled, which bpf_fib_lookup() requires. For IPv6 it enables forwarding
// by default while it creates the pair. Enabling it on the finished interface would delete the host's default routes.
func makeRelay(h *netlink.Handle) error {
	restore, err := setSysctl("net/ipv6/conf/default/forwarding", "1")
	if err != nil {
		return err
	}
	if err := errors.Join(makePair(h, relayOut, relayIn), restore()); err != nil {
		return err
	}
	_, err = setSysctl("net/ipv4/conf/"+relayIn+"/forwarding", "1")
	return err
}

// makePair creates a veth pair without addresses, and sets it up.
func makePair(h *netlink.Handle, outName, inName string) error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = outName
	attrs.MTU = 65535
	attrs.TxQLen = 0
	if err := h.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: inName, PeerMTU: 65535}); err != nil {
		return fmt.Errorf("make veth pair %s, %s: %w", outName, inName, err)
	}
	return errors.Join(setUpWithoutAddress(h, outName), setUpWithoutAddress(h, inName))
}

// setUpWithoutAddress sets an interface up, and keeps the kernel from giving it a link-local address.
func setUpWithoutAddress(h *netlink.Handle, name string) error {
	if _, err := setSysctl("net/ipv6/conf/"+name+"/addr_gen_mode", "1"); err != nil {
		return err
	}
	l, err := h.LinkByName(name)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", name, err)
	}
	if err := h.LinkSetUp(l); err != nil {
		return fmt.Errorf("set interface %s up: %w", name, err)
	}
	return nil
}

// setSysctl sets a kernel parameter, and returns a function that restores the old value. It ignores parameters
// that do not exist, as on a host without IPv6. It does not write a value that is already set, because
// /proc/sys can be read-only in a container.
func setSysctl(key, value string) (restore func() error, err error) {
	path := "/proc/sys/" + key
	old, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && strings.TrimSpace(string(old)) == value {
		return func() error { return nil }, nil
	}
	if err == nil {
		err = os.WriteFile(path, []byte(value), 0o644)
	}
	if err != nil {
		return nil, fmt.Errorf("set sysctl %s: %w", key, err)
	}
	return func() error { return os.WriteFile(path, old, 0o644) }, nil
}

// offload is the work that the kernel must do for a frame (struct virtio_net_hdr, see packet(7)). Offsets count from
// the frame's first byte.
type offload struct {
	flags, gsoType                uint8
	headerLength, gsoSize         uint16
	checksumStart, checksumOffset uint16
}

// send sends a frame, which consists of these parts, through the veth pair to the data plane.
func (r *relay) send(o offload, parts ...[]byte) error {
	header := []byte{o.flags, o.gsoType}
	for _, field := range []uint16{o.headerLength, o.gsoSize, o.checksumStart, o.checksumOffset} {
		header = binary.NativeEndian.AppendUint16(header, field)
	}
	etherType := binary.NativeEndian.Uint16(parts[0][12:])
	to := &unix.SockaddrLinklayer{Ifindex: r.out, Protocol: etherType}
	_, err := unix.SendmsgBuffers(r.socket, append([][]byte{header}, parts...), nil, to, 0)
	return err
}

func (r *relay) close() error { return unix.Close(r.socket) }
