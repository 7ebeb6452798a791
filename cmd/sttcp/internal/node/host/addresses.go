package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/takeover/vip"
)

// Addresses manages the addresses of the virtual IPs on this host. Its exported fields are constant.
type Addresses struct {
	Announcer Announcer
	Inherited []netip.Addr // the addresses of virtual IPs that the host already had at startup
	Lost      []netip.Addr // the addresses that were in the previous configuration but are not in the current one

	cfg          *configs.Config
	followed     atomic.Pointer[configs.Config] // cfg with the addresses that the top-level services have now
	log          *slog.Logger
	addressFuncs AddressFuncs
	watch        io.Closer
	changed      chan string // signals a network change; carries the name of a program that has removed something
}

// Open removes the virtual IPs that are no longer in the configuration, and starts watching the host's network. prev holds the addresses of
// the previous daemon's configuration. The caller must call Close.
func Open(cfg *configs.Config, addressFuncs AddressFuncs, prev []netip.Addr, log *slog.Logger) (a *Addresses, err error) {
	a = &Addresses{cfg: cfg, log: log, addressFuncs: addressFuncs, changed: make(chan string, 1)}
	a.followed.Store(cfg)
	if a.Inherited, err = addressFuncs.Own(); err != nil {
		return nil, err
	}
	prev = slices.Concat(a.removeOthers(), prev)
	a.Lost = slices.DeleteFunc(prev, cfg.MayBeSource) // the others only change their interface
	if a.watch, err = addressFuncs.Watch(a.signalChange); err != nil {
		return nil, err
	}
	if cfg.Host() != nil { // an address may have arrived since the configuration was read
		a.signalChange("")
	}
	if a.Announcer, err = addressFuncs.NewAnnouncer(MovingAddrs(cfg), log); err != nil {
		return nil, errors.Join(err, a.watch.Close())
	}
	return a, nil
}

// Close stops watching and announcing. The addresses stay on the host.
func (a *Addresses) Close() error { return errors.Join(a.Announcer.Close(), a.watch.Close()) }

func (a *Addresses) signalChange(remover string) {
	select {
	case a.changed <- remover:
	default: // a change is already pending
	}
}

// removeOthers removes virtual IPs that a daemon with a different configuration left behind. An error does not prevent the start.
func (a *Addresses) removeOthers() []netip.Addr {
	removed, err := a.addressFuncs.RemoveOthers(AllAddrs(a.cfg))
	if len(removed) > 0 {
		a.log.Info("removed virtual IPs left by a previous configuration", "addresses", removed)
	}
	if err != nil {
		a.log.Error("cannot remove virtual IPs left by a previous configuration", "error", err)
	}
	return removed
}

// Remove removes addresses from the host, except those that an administrator has added.
func (a *Addresses) Remove(addrs []vip.Addr) error {
	removed, err := a.addressFuncs.Remove(addrs)
	a.log.Debug("virtual IPs removed", "addresses", removed)
	return err
}

// InterfaceLimit limits how long a start waits for an interface of the configuration.
const InterfaceLimit = 30 * time.Second

// ensure adds addresses to the host. It waits for missing interfaces and attaches the data plane to them first.
func (a *Addresses) ensure(ctx context.Context, plane DataPlane, all []vip.Addr) (added []vip.Addr, err error) {
	for limit := time.After(InterfaceLimit); ; {
		more, err := a.addressFuncs.Ensure(all)
		added = append(added, more...)
		if !errors.Is(err, vip.ErrNoInterface) {
			return added, err
		}
		a.log.Warn("waiting for an interface", "error", err, "limit", InterfaceLimit)
		select {
		case <-limit:
			return added, err
		case <-ctx.Done():
			return added, fmt.Errorf("wait for an interface: %w", ctx.Err())
		case <-a.changed:
		}
		if _, err := plane.PrepareHost(); err != nil && !errors.Is(err, datapath.ErrMoreInterfaces) {
			return added, err
		}
	}
}

// Vanished returns the inherited addresses that the host no longer has.
func (a *Addresses) Vanished() ([]netip.Addr, error) {
	present, err := a.addressFuncs.Own()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(a.Inherited), func(each netip.Addr) bool { return slices.Contains(present, each) }), nil
}
