// Package host keeps a gateway's host in the state that the gateway needs.
//
// Addresses watches the host's network and restores what other software removes. A DesiredAddresses decides which addresses the host must
// have: Standalone without a cluster, and package member in a cluster. Notifiers runs the operator's commands for the virtual IPs,
// and an Inspector looks for harmful settings.
package host

import (
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/takeover/announce"
	"sttcp/takeover/vip"
)

// AddressFuncs holds the functions that read and change the host's addresses. Tests replace them.
type AddressFuncs struct {
	Ensure        func([]vip.Addr) (added []vip.Addr, err error)
	CheckConflict func([]vip.Addr) error // returns an error if another host has one of the addresses
	Remove        func([]vip.Addr) (removed []netip.Addr, err error)
	RemoveOthers  func([]vip.Addr) (removed []netip.Addr, err error)
	Own           func() ([]netip.Addr, error)
	OfHost        func() ([]configs.VIPAddress, error)
	Watch         func(changed func(remover string)) (io.Closer, error)
	NewAnnouncer  func([]vip.Addr, *slog.Logger) (Announcer, error)
	Sweep         time.Duration // interval between checks when no change is reported
}

// Announcer is the part of *announce.Announcer that a node uses.
type Announcer interface {
	Announce([]vip.Addr)
	Repeat([]vip.Addr)
	ContactPeers(addrs []vip.Addr, peers []netip.Addr, lost []announce.Connection)
	Stop([]vip.Addr)
	Up([]vip.Addr) bool
	Close() error
}

// Kernel holds the AddressFuncs that operate on the real host.
var Kernel = AddressFuncs{
	Ensure:        vip.Ensure,
	CheckConflict: announce.CheckConflict,
	Remove:        vip.Remove,
	RemoveOthers:  vip.RemoveOthers,
	Own:           vip.Own,
	OfHost:        vip.OfHost,
	Watch:         func(changed func(string)) (io.Closer, error) { return vip.Watch(changed) },
	NewAnnouncer:  func(addrs []vip.Addr, log *slog.Logger) (Announcer, error) { return announce.New(addrs, log) },
	Sweep:         5 * time.Second,
}

// DataPlane is the data plane. It must be attached to an interface before a virtual IP is added there, or the kernel would reset
// the open connections.
type DataPlane interface {
	// PrepareHost attaches the data plane and adds the routing that it needs. It returns what was missing. After
	// datapath.ErrMoreInterfaces, the next call continues.
	PrepareHost() (missing []string, err error)
	// FollowHost makes the top-level services accept clients at the addresses of v.
	FollowHost(v *configs.VirtualIP) error
}

// MovingAddrs returns the addresses that move between gateways.
func MovingAddrs(cfg *configs.Config) []vip.Addr { return vip.AddrsOf(cfg.Shards()...) }

// SharedAddrs returns the addresses that all gateways have.
func SharedAddrs(cfg *configs.Config) (all []vip.Addr) {
	for i := range cfg.VirtualIPs {
		all = append(all, vip.SharedOf(&cfg.VirtualIPs[i])...)
	}
	return all
}

// AllAddrs returns the moving and the shared addresses.
func AllAddrs(cfg *configs.Config) []vip.Addr {
	return slices.Concat(MovingAddrs(cfg), SharedAddrs(cfg))
}

// CheckNotForeign returns an error if something other than the gateway has added an address of a virtual IP to this host.
func CheckNotForeign(cfg *configs.Config) error {
	foreign, err := vip.Foreign(AllAddrs(cfg))
	if len(foreign) > 0 {
		return fmt.Errorf("virtual IP %v is in this host's network configuration: remove it there, "+
			"because the gateway must decide when the host has the address", foreign[0])
	}
	return err
}
