package netdev

import (
	"errors"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/takeover/hostnet"
)

// These features of an interface merge received segments into a packet that the data plane cannot forward.
const (
	// The merged packet is missing the offset of its TCP header, so the kernel drops the packet, or writes the checksum over the
	// destination address. Linux switches this feature off when it forwards (dev_disable_lro).
	largeReceive = "rx-lro"
	// Each segment keeps its own TCP header, so only the first segment would leave with translated sequence numbers.
	listReceive = "rx-gro-list"
)

// Offload is a harmful feature that is on.
type Offload struct {
	Interface string
	Feature   string // the name for `ethtool -K`
	IsFixed   bool   // the driver forbids a change
}

// HarmfulOffloads returns the harmful offloads in the caller's network namespace. Every interface is checked, because the data plane is
// attached either to it or to its bridge or bond.
func HarmfulOffloads() ([]Offload, error) {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open socket: %w", err)
	}
	defer unix.Close(socket)
	all, err := listDevices(&netlink.Handle{}, socket)
	if err != nil {
		return nil, err
	}
	return all.harmfulOffloads()
}

// DisableOffloads switches the harmful offloads off and returns those that are off now. A failure does not stop the gateway, because the
// interface may carry no connections. Instead, the status reports what HarmfulOffloads still finds, or its error. socket is any socket in
// the network namespace of h.
func DisableOffloads(h *netlink.Handle, socket int) []Offload {
	all, err := listDevices(h, socket)
	if err != nil {
		return nil
	}
	harmful, _ := all.harmfulOffloads()
	for _, o := range harmful {
		_ = all.ethtool.switchOff(o.Interface, o.Feature)
	}
	for _, l := range all.links {
		// A container does not see the card below its VLAN, and the VLAN does not show the card's LRO. But the kernel passes this
		// request down (netdev_sync_lower_features).
		if l.Type() == "vlan" && l.Attrs().NetNsID >= 0 {
			_ = all.ethtool.switchOff(l.Attrs().Name, largeReceive)
		}
	}
	return slices.DeleteFunc(harmful, func(o Offload) bool {
		isOn, _, err := all.ethtool.read(o.Interface, o.Feature)
		return isOn || err != nil
	})
}

// devices are the interfaces of a network namespace.
type devices struct {
	links   []netlink.Link
	ethtool ethtool
}

func listDevices(h *netlink.Handle, socket int) (all devices, err error) {
	if all.links, err = hostnet.Links(h); err != nil {
		return all, err
	}
	all.ethtool, err = newEthtool(socket, "lo")
	return all, err
}

func (all devices) harmfulOffloads() (harmful []Offload, err error) {
	for _, l := range all.links {
		for _, feature := range []string{largeReceive, listReceive} {
			isOn, isFixed, readErr := all.ethtool.read(l.Attrs().Name, feature)
			err = errors.Join(err, UnlessGone(readErr))
			if isOn {
				harmful = append(harmful, Offload{Interface: l.Attrs().Name, Feature: feature, IsFixed: isFixed})
			}
		}
	}
	return harmful, err
}
