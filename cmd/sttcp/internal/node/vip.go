package node

import (
	"context"
	"slices"

	"sttcp/configs"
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
	if g.member == nil {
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
			added = all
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

// formerAddresses removes virtual IPs that a daemon with another configuration has left. An error
// does not prevent the start.
func (g *gateway) formerAddresses() error {
	removed, err := g.parts.others(vipAddrs(g.cfg))
	g.lostAddrs = slices.DeleteFunc(slices.Clone(removed), g.cfg.HasAddress) // the others only change their interface
	if len(removed) > 0 {
		g.log.Info("removed virtual IPs of a previous configuration", "addresses", removed)
	}
	if err != nil {
		g.log.Error("cannot remove virtual IPs of a previous configuration", "error", err)
	}
	return nil
}

// vipAddrs returns the addresses of all virtual IPs.
func vipAddrs(cfg *configs.Config) (out []vip.Addr) {
	for _, v := range cfg.VirtualIPs {
		out = append(out, addrsOf(v)...)
	}
	return out
}

// addrsOf returns the addresses of one virtual IP.
func addrsOf(v configs.VirtualIP) []vip.Addr { return vip.AddrsOf(&v) }
