// Package netdev configures network interfaces, and switches off the offloads that harm the data plane.
package netdev

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// UnlessGone returns err, or nil if the error is that the interface no longer exists.
func UnlessGone(err error) error {
	isOfDefunctLink := errors.Is(err, unix.ENOLINK) // a tcx link has lost its interface
	if isOfDefunctLink || errors.Is(err, unix.ENODEV) || errors.As(err, new(netlink.LinkNotFoundError)) {
		return nil
	}
	return err
}

// SetUpWithoutAddress brings an interface up and prevents the kernel from assigning it a link-local address.
func SetUpWithoutAddress(h *netlink.Handle, name string) error {
	if _, err := SetSysctl("net/ipv6/conf/"+name+"/addr_gen_mode", "1"); err != nil {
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

// SetSysctl sets a kernel parameter and returns a function that restores the old value. It ignores parameters that do not exist, as on a
// host without IPv6. It does not write a value that is already set, because /proc/sys can be read-only in a container.
func SetSysctl(key, value string) (restore func() error, err error) {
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
