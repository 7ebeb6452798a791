package datapath

import (
	"errors"
	"fmt"
	"unsafe"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The ends of the veth pair that cuts packets (proxy/bpf/tc/cut.h).
const (
	cutOut = "sttcp-cut"
	cutIn  = "sttcp-cut-in"
)

// openCutter creates the pair that cuts packets if necessary, and sets its offloads.
func (r *relay) openCutter(h *netlink.Handle) (err error) {
	r.cutter, err = openPair(h, cutOut, cutIn, func(h *netlink.Handle) error { return makePair(h, cutOut, cutIn) })
	if err != nil {
		return err
	}
	// A veth pair applies GRO only to packets from an end without TSO (veth_skb_is_eligible_for_gro in drivers/net/veth.c).
	err = errors.Join(r.setOffload(cutOut, unix.ETHTOOL_STSO, 0), r.setOffload(cutIn, unix.ETHTOOL_STSO, 0), r.setOffload(cutOut, unix.ETHTOOL_SGRO, 1))
	if err != nil {
		return fmt.Errorf("set offloads of %s, %s: %w", cutOut, cutIn, err)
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
