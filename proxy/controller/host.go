package controller

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"sttcp/proxy/operator/status"
	"sttcp/proxy/plane/datapath"
	"sttcp/proxy/plane/intercept"
	"sttcp/proxy/plane/ipsec"
	"sttcp/proxy/plane/route"
	"sttcp/proxy/support/wait"
)

const (
	heartbeatEvery  = 200 * time.Millisecond // how often the daemon shows the data plane that it runs
	inspectEvery    = time.Second            // how often inspectHost looks for problems
	handshakesEvery = 5 * time.Second        // how often it looks for clients that wait for a SYN-ACK
	handshakesPause = time.Minute            // time for which it does not look for them after a warning
)

// PrepareHost attaches the data plane to all interfaces, except members of a bridge or bond, and switches harmful offloads off.
// It adds routing rules for service addresses that the host does not have and for IPsec policies, and looks up the routes to
// servers. It returns what was missing, as text for the log.
func (c *Controller) PrepareHost() (missing []string, err error) {
	c.readingRoutes.Lock()
	defer c.readingRoutes.Unlock()
	former := c.routes.Load()
	routes, err := route.Read(c.resolved.Load(), former)
	if err != nil {
		return nil, err
	}
	ipsecErr := ipsec.Enforce(datapath.LookupInterface)
	defer func() { err = errors.Join(ipsecErr, err) }()
	for _, o := range c.datapath.DisableOffloads() {
		c.log.Info("switched off an offload that breaks forwarding", "interface", o.Interface, "offload", o.Feature)
	}
	without, err := c.datapath.Attach(routes.Interfaces)
	for _, name := range without {
		missing = append(missing, "data plane on "+name)
	}
	if err != nil {
		return missing, err
	}
	added, err := c.interceptor.RestoreRouting()
	if added {
		missing = append(missing, "policy routing")
	}
	c.routes.Store(routes)
	err = errors.Join(err, c.datapath.SetRoutes(routes.ForPlane))
	if !routes.HasSameRoutes(former) {
		err = errors.Join(err, c.loop.call(c.setServices))
	}
	return missing, err
}

// ResetFrom resets the connections whose legs have one of these source addresses, which the host no longer has.
func (c *Controller) ResetFrom(sources []netip.Addr) {
	for _, source := range sources {
		if count, err := c.datapath.ResetFrom(source); err != nil {
			c.log.Error("failed to reset the connections of a removed address", "address", source, "error", err)
		} else if count > 0 {
			c.log.Warn("reset the connections of a removed address", "address", source, "connections", count)
		}
	}
}

// sendHeartbeats shows the data plane that the daemon runs, until ctx ends.
//
// The last heartbeat also tells the next daemon until when the stateful programs were watched (servers.Start.SeenAt). It is sent at
// the very end, because a watch that has begun after it would prove nothing.
func (c *Controller) sendHeartbeats(ctx context.Context) {
	heartbeat := chore{what: "send heartbeat", do: func() error { return c.datapath.Heartbeat(!c.reachesServer()) }}
	c.repeat(ctx, heartbeatEvery, heartbeat)
	_ = heartbeat.do() // without it, the next daemon only trusts less
}

// reachesServer reports whether any server passes its health checks.
func (c *Controller) reachesServer() bool {
	for _, s := range c.services {
		for server := range s.Servers {
			if !s.health.IsDown(server) {
				return true
			}
		}
	}
	return false
}

// inspectHost keeps the interception intact, and finds out why new connections fail, until ctx ends.
func (c *Controller) inspectHost(ctx context.Context) {
	c.repeat(ctx, inspectEvery,
		chore{what: "keep the listening sockets open", do: c.interceptor.StartKeeper},
		chore{what: "restore the nftables table", do: c.restoreTable},
		chore{what: "find out why clients wait or are refused", do: c.watchCounters},
		chore{what: "look for missed data", do: c.reportMissed},
		chore{what: "find out why connections get no reply", do: c.handshakeLogger()},
	)
}

// chore is periodic work.
type chore struct {
	what string // completes the log message "failed to"
	do   func() error
}

// repeat does chores at an interval until ctx ends. It logs an error only if it differs from the chore's last one.
func (c *Controller) repeat(ctx context.Context, interval time.Duration, chores ...chore) {
	lastErrors := make([]string, len(chores))
	for wait.Sleep(ctx, interval) {
		for i, each := range chores {
			text := ""
			if err := each.do(); err != nil {
				text = err.Error()
			}
			if text != "" && text != lastErrors[i] {
				c.log.Error("failed to "+each.what, "error", text)
			}
			lastErrors[i] = text
		}
	}
}

// restoreTable restores the TPROXY rules. Every reload of the host's firewall removes them, which is harmless. That is why
// this is separate from PrepareHost, whose caller warns about each repair, and backs off after several.
func (c *Controller) restoreTable() error {
	restored, err := c.interceptor.RestoreTable()
	if restored {
		c.log.Info("restored the nftables table", "table", "inet sttcp")
	}
	return err
}

func (c *Controller) watchCounters() error {
	counters, err := c.datapath.Counters()
	if err == nil {
		counters.Dropped[status.Translations.Counter] = intercept.CountTranslated()
		c.drops.Update(counters.Dropped)
		c.overflows.Update(counters)
		c.waits.Update(counters.Waits)
	}
	return err
}

// handshakeLogger returns a chore that logs why clients wait for a SYN-ACK.
func (c *Controller) handshakeLogger() func() error {
	var next time.Time
	return func() error {
		if time.Now().Before(next) {
			return nil
		}
		next = time.Now().Add(handshakesEvery)
		for _, finding := range status.Handshakes(c.source().InTable(latestOf(c.services))) {
			c.log.Warn("new connections get no reply", "problem", finding.Text)
			next = time.Now().Add(handshakesPause)
		}
		return nil
	}
}
