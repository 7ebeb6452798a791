package node

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"sttcp/cluster"
	"sttcp/configs"
	"sttcp/proxy/status"
	"sttcp/takeover/announce"
	"sttcp/takeover/notify"
	"sttcp/takeover/vip"
)

// newAnnouncer creates the announcer for the virtual IPs.
func (g *gateway) newAnnouncer() (err error) {
	if g.announcer, err = g.parts.announcer(vipAddrs(g.cfg), g.log); err != nil {
		return err
	}
	g.done.add("end announcing", func(context.Context) error { return g.announcer.Close() })
	return nil
}

// addresses adds the virtual IPs to the host and announces them. In a cluster, Activate does this instead.
// Without a cluster, a failed start removes only the addresses that it has added. A clean stop also removes
// those of a killed predecessor, but not an administrator's. The clean-up is added before the error is
// returned, because Ensure may fail after the first address.
func (g *gateway) addresses() error {
	all := vipAddrs(g.cfg)
	var added []vip.Addr
	var err error
	switch {
	case g.member != nil:
	case g.isSuccessor: // the other virtual IPs have clients, so one address must not end the start
		g.claim(all)
		g.announcer.Announce(g.unclaimed.without(all))
	default:
		if err := g.parts.check(all); err != nil {
			return err
		}
		if added, err = g.ensure(all); err == nil {
			g.announcer.Announce(all)
		}
	}
	g.done.add("remove virtual IPs", func(context.Context) error {
		switch {
		case g.detached:
			return nil
		case g.served.Load() || g.member != nil: // in a cluster, even a failed start removes all addresses, because the data plane stops
			added = allAddrs(g.cfg)
		}
		removed, err := g.parts.remove(added)
		g.log.Debug("virtual IPs removed", "addresses", removed)
		return err
	})
	if err == nil {
		g.log.Debug("virtual IPs added", "addresses", added)
	}
	return err
}

// unclaimed contains the addresses that a gateway without a cluster could not add to its host, each with the reason.
type unclaimed struct {
	mu      sync.Mutex
	reasons map[vip.Addr]error
}

func (u *unclaimed) get() map[vip.Addr]error {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.reasons
}

func (u *unclaimed) set(reasons map[vip.Addr]error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.reasons = reasons
}

// without returns those of some addresses that are not unclaimed.
func (u *unclaimed) without(addrs []vip.Addr) []vip.Addr {
	reasons := u.get()
	return slices.DeleteFunc(slices.Clone(addrs), func(a vip.Addr) bool { return reasons[a] != nil })
}

// findings returns one for each address.
func (u *unclaimed) findings() (out []status.Finding) {
	for a, reason := range u.get() {
		out = append(out, finding(status.AddressMissing, "address %v is not served until this is mended: %v", a, reason))
	}
	slices.SortFunc(out, func(a, b status.Finding) int { return strings.Compare(a.Text, b.Text) })
	return out
}

// claim adds those of some addresses to the host that no other host has. The others are unclaimed afterwards.
func (g *gateway) claim(addrs []vip.Addr) {
	former, reasons := g.unclaimed.get(), map[vip.Addr]error{}
	for len(addrs) > 0 {
		conflict, hasConflict := errors.AsType[announce.Conflict](g.parts.check(addrs)) // ensure reports a missing interface
		if !hasConflict {
			break
		}
		reasons[conflict.Addr] = conflict
		addrs = slices.DeleteFunc(slices.Clone(addrs), func(a vip.Addr) bool { return a == conflict.Addr })
	}
	if _, err := g.parts.ensure(addrs); err != nil {
		for _, a := range addrs { // an error does not prevent the others
			if _, err := g.parts.ensure([]vip.Addr{a}); err != nil {
				reasons[a] = err
			}
		}
	}
	for a, reason := range reasons {
		if former[a] == nil {
			g.log.Error("cannot add an address of a virtual IP; will retry", "address", a, "error", reason)
		}
	}
	g.unclaimed.set(reasons)
}

// claimAgain tries to add the unclaimed addresses.
func (g *gateway) claimAgain() {
	addrs := slices.Collect(maps.Keys(g.unclaimed.get()))
	if len(addrs) == 0 {
		return
	}
	g.claim(addrs)
	if added := g.unclaimed.without(addrs); len(added) > 0 {
		g.log.Info("virtual IPs added", "addresses", added)
		g.announcer.Announce(added)
	}
}

// formerAddresses removes virtual IPs that a daemon with another configuration has left. An error
// does not prevent the start.
func (g *gateway) formerAddresses() error {
	removed, err := g.parts.others(allAddrs(g.cfg))
	former := slices.Concat(removed, g.record.Addresses)       // only the record has those of a standby
	g.lostAddrs = slices.DeleteFunc(former, g.cfg.MayBeSource) // the others only change their interface
	if len(removed) > 0 {
		g.log.Info("removed virtual IPs of a previous configuration", "addresses", removed)
	}
	if err != nil {
		g.log.Error("cannot remove virtual IPs of a previous configuration", "error", err)
	}
	return nil
}

// removeFormerFiles removes what run_dir has about virtual IPs, notify commands or a cluster that the configuration no longer has.
// If a later edit brought one of them back, it would continue with an old term, or take its command for done.
func (g *gateway) removeFormerFiles() {
	isNeeded := map[string]bool{}
	for _, v := range g.cfg.Shards() {
		isNeeded[cluster.TermFilePrefix+v.Name] = g.cfg.Cluster != nil
		isNeeded[notify.FilePrefix+v.Name] = v.Notify != nil
	}
	files, err := os.ReadDir(g.cfg.Node.RunDir)
	for _, file := range files {
		name := file.Name()
		isOfVirtualIP := strings.HasPrefix(name, cluster.TermFilePrefix) || strings.HasPrefix(name, notify.FilePrefix)
		if isOfVirtualIP && file.Type().IsRegular() && !isNeeded[name] {
			err = errors.Join(err, os.Remove(filepath.Join(g.cfg.Node.RunDir, name)))
		}
	}
	if err != nil {
		g.log.Warn("cannot remove files of a previous configuration", "error", err)
	}
}

// vipAddrs returns the addresses that move between gateways.
func vipAddrs(cfg *configs.Config) []vip.Addr { return vip.AddrsOf(cfg.Shards()...) }

// allAddrs returns these and the shared addresses.
func allAddrs(cfg *configs.Config) []vip.Addr { return slices.Concat(vipAddrs(cfg), sharedAddrs(cfg)) }
