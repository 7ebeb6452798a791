package datapath

import (
	"errors"
	"fmt"
	"unsafe"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// splitter is the macvlan on relayIn at which the kernel segments the packets that the data plane cuts (proxy/bpf/tc/cut.h).
const splitter = "sttcp-split"

// splitSize is the size from which the splitter segments a packet whose number of segments is unknown. The kernel refuses
// much lower values.
const splitSize = 576

// cutFilterName is the name of the filters with the program `cut`.
const cutFilterName = "sttcp_cut"

// openSplitter creates the splitter if necessary, and makes the splitter and relayIn accept only single segments.
func (r *relay) openSplitter(h *netlink.Handle) error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = splitter
	attrs.ParentIndex = r.in
	if err := h.LinkAdd(&netlink.Macvlan{LinkAttrs: attrs}); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("make interface %s, which needs the kernel module macvlan: %w", splitter, err)
	}
	l, err := h.LinkByName(splitter)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", splitter, err)
	}
	r.splitter = l.Attrs().Index
	// The TSO of a macvlan cannot be switched off.
	err = errors.Join(h.LinkSetGSOMaxSegs(l, 1), h.LinkSetGSOMaxSize(l, splitSize), r.setOffload(relayIn, unix.ETHTOOL_STSO, 0))
	if err != nil {
		return fmt.Errorf("set offloads of %s, %s: %w", splitter, relayIn, err)
	}
	return setUpWithoutAddress(h, splitter)
}

// attachCut attaches the program `cut` where it is missing.
func (d *Datapath) attachCut() error {
	id, err := idOf(d.objs.Cut)
	if err != nil {
		return err
	}
	for _, place := range []filterPlace{
		{d.relay.in, netlink.HANDLE_MIN_EGRESS, cutFilterName},
		{d.relay.out, netlink.HANDLE_MIN_INGRESS, cutFilterName},
	} {
		filter, err := place.find(d.net)
		if filter == nil || filter.Id != int(id) {
			err = errors.Join(err, place.attach(d.net, d.objs.Cut))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// setOffload switches an offload of an interface on or off, as `ethtool -K` does.
func (r *relay) setOffload(name string, command, isOn uint32) error {
	request := struct { // struct ifreq with a pointer to a struct ethtool_value
		name  [unix.IFNAMSIZ]byte
		value *[2]uint32
		_     [16]byte
	}{value: &[2]uint32{command, isOn}}
	copy(request.name[:], name)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(r.socket), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return errno
	}
	return nil
}
