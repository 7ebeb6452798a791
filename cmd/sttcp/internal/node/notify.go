package node

import (
	"context"
	"errors"
	"sync"

	"sttcp/proxy/status"
	"sttcp/takeover/notify"
)

// notifiers has an element for each shard, in the order of the configuration. It is nil for one without a command.
type notifiers []*notify.Notifier

// openNotifiers prepares the virtual IPs' commands. Its clean-up comes after that of the addresses, so a command
// for the role stopped finds them removed.
func (g *gateway) openNotifiers() error {
	shards := g.cfg.Shards()
	g.notifiers = make(notifiers, len(shards))
	g.done.add("end the notify commands", func(context.Context) error { return g.notifiers.close(!g.detached) })
	for i := range g.notifiers {
		var err error
		if g.notifiers[i], err = notify.Open(g.cfg.Node, &shards[i].VirtualIP, g.log); err != nil {
			return err
		}
	}
	return nil
}

// beginRoles passes the first roles to the commands. In a cluster, Activate and StandBy pass the later ones.
func (g *gateway) beginRoles() error {
	for i, n := range g.notifiers {
		if g.member == nil || g.shards[i].HasAddress() {
			n.Begin(notify.Active)
		} else {
			n.Begin(notify.Standby)
		}
	}
	return nil
}

// close ends all commands. If the gateway stops for good, it first runs them for that role, side by side.
func (all notifiers) close(isFinal bool) error {
	errs := make([]error, len(all))
	var closing sync.WaitGroup
	for i, n := range all {
		closing.Go(func() {
			if isFinal {
				n.Stop()
			}
			errs[i] = n.Close()
		})
	}
	closing.Wait()
	return errors.Join(errs...)
}

func (all notifiers) statuses() (out []notify.Status) {
	for _, n := range all {
		if n != nil {
			out = append(out, n.Status())
		}
	}
	return out
}

// failedCommands returns a finding for each notify command whose last attempt has failed.
func failedCommands(all []notify.Status) (out []status.Finding) {
	for _, s := range all {
		if s.Error != "" {
			out = append(out, finding(status.NotifyFailed, "virtual IP %s: the notify command for the role %s has failed (%s), so "+
				"clients may not reach the active gateway; it is repeated, and sttcp events has its output", s.VirtualIP, s.Role, s.Error))
		}
	}
	return out
}
