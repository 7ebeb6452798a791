package node

import (
	"context"
	"errors"

	"sttcp/cluster"
	"sttcp/cmd/sttcp/internal/hostnames"
	"sttcp/cmd/sttcp/internal/node/host"
	"sttcp/cmd/sttcp/internal/node/member"
	"sttcp/cmd/sttcp/internal/node/reload"
	"sttcp/cmd/sttcp/internal/node/runstate"
	"sttcp/configs"
	"sttcp/takeover/vip"
)

// gateway starts the parts of a gateway, and wires them together.
type gateway struct {
	*node
	kernelFuncs kernelFuncs

	prev            runstate.State // the previous daemon's state
	hasStartedProxy bool

	record    *runstate.File
	names     *hostnames.AddressUpdater
	addresses *host.Addresses
	notifiers host.Notifiers
	proxy     proxyController
	cluster   *member.Gateway // nil without a cluster
}

// start starts all parts. The package comment explains their order.
func (g *gateway) start() error {
	g.inherit()
	inspector := host.NewInspector(func() *configs.Config { return g.addresses.WithPresent(g.names.Resolved()) }, g.Log)
	g.backend.HostProblems = inspector.Problems
	serve := g.serveAlone
	if g.cfg.Cluster != nil {
		serve = g.serveInCluster
	}
	for _, step := range []func() error{g.openHost, g.attachProxy, g.openNotifiers, serve} {
		if err := step(); err != nil {
			return err
		}
	}
	g.record.Begin(g.cfg, g.names.Watcher())
	g.done.addStop(g.names.Start(hostnames.Servers{Status: g.proxy.Servers, Move: g.moveServers}))
	// These waits come last, so that the node already serves its clients and answers the other nodes while it waits.
	g.proxy.AwaitChecks(g.life.running)
	g.proxy.AwaitWorker(g.life.running)
	g.done.addStop(inspector.Start())
	return nil
}

// atShutdown adds a clean-up step that is skipped if the gateway keeps running for the next daemon.
func (g *gateway) atShutdown(what string, do func(drain context.Context) error) {
	g.done.add(what, func(drain context.Context) error {
		if g.life.keepsGateway() {
			return nil
		}
		return do(drain)
	})
}

// inherit reads the state that the previous daemon left, and reuses the addresses to which it had resolved the host names.
func (g *gateway) inherit() {
	var err error
	if g.prev, g.isSuccessor, err = runstate.Read(g.cfg.Node); err != nil {
		g.Log.Warn("this daemon will resolve host names and count health checks from scratch", "error", err)
	}
	g.isSuccessor = g.isSuccessor || g.Fallback != nil || g.Refusal != "" // a full run_dir may have no record
	g.record = runstate.NewFile(g.cfg.Node, g.prev, g.Log)
	g.atShutdown("remove the record", func(context.Context) error { return g.record.Remove() })
	g.names = hostnames.NewAddressUpdater(g.life.running, g.cfg, g.prev.Names, g.Log)
	g.done.addStop(g.names.Close)
}

// openHost takes the host's addresses over from the guard, which watches them while no daemon runs.
func (g *gateway) openHost() error {
	suspension, err := member.SuspendGuard(g.cfg)
	if err != nil {
		return err
	}
	g.done.addCloser("resume the guard", suspension)
	if g.addresses, err = host.Open(g.cfg, g.kernelFuncs.addressFuncs, g.prev.Addresses, g.Log); err != nil {
		return err
	}
	g.done.addCloser("stop watching the host's network", g.addresses)
	return nil
}

// attachProxy attaches the data plane, which continues existing connections and opens new connections.
func (g *gateway) attachProxy() (err error) {
	if g.proxy, err = g.kernelFuncs.newProxy(g.cfg, g.Log, g.ConnLog, g.Requests); err != nil {
		return err
	}
	g.backend.Proxy = g.proxy
	g.done.add("close proxy", func(context.Context) error {
		if g.life.keepsGateway() && !g.hasStartedProxy { // a failed start leaves the data plane to the next daemon
			g.proxy.Detach()
		}
		return g.proxy.Close()
	})
	if g.cfg.Cluster != nil {
		if err := member.InheritRoles(g.cfg, g.proxy.(controllerAdapter).Controller, g.prev, g.addresses.Inherited); err != nil {
			return err
		}
	}
	return g.proxy.Intercept()
}

// openNotifiers prepares the notify commands. On shutdown they are closed after the addresses are removed, so that the command for the role
// "stopped" sees a host without the virtual IPs.
func (g *gateway) openNotifiers() (err error) {
	if g.notifiers, err = host.OpenNotifiers(g.cfg, g.Log); err != nil {
		return err
	}
	g.backend.Notifiers = g.notifiers
	g.done.add("stop the notify commands", func(context.Context) error { return g.notifiers.Close(!g.life.keepsGateway()) })
	return nil
}

// serveAlone serves all virtual IPs, without a cluster.
func (g *gateway) serveAlone() (err error) {
	owner := host.NewStandalone(g.addresses)
	g.backend.MissingAddresses = owner.Findings
	var added []vip.Addr
	g.atShutdown("remove virtual IPs", func(context.Context) error {
		if !g.life.HasStarted() && !g.isSuccessor { // a failed start removes only what it has added
			return g.addresses.Remove(added)
		}
		return g.addresses.Remove(host.AllAddrs(g.cfg))
	})
	if g.isSuccessor { // clients are connected, so one unavailable address must not fail the start
		owner.AddAvailable()
	} else if added, err = owner.AddAll(g.life.running, g.proxy); err != nil {
		return err
	}
	g.done.addStop(g.addresses.StartRestoring(g.proxy, owner))
	if err := g.serveAdmin(nil); err != nil {
		return err
	}
	if err := g.startProxy(); err != nil {
		return err
	}
	g.notifiers.BeginActive()
	return cluster.RemoveVotes(g.cfg.Node)
}

// serveInCluster serves the shards for which the cluster elects this gateway.
func (g *gateway) serveInCluster() (err error) {
	g.cluster, err = member.New(g.cfg, member.Options{
		Proxy: g.proxy.(controllerAdapter).Controller, Addresses: g.addresses, Notifiers: g.notifiers,
		Prev: g.prev, Version: g.Version, Log: g.Log,
	})
	if err != nil {
		return err
	}
	g.atShutdown("remove virtual IPs", func(context.Context) error { return g.addresses.Remove(host.AllAddrs(g.cfg)) })
	g.done.addStop(g.addresses.StartRestoring(g.proxy, g.cluster))
	if err := g.serveAdmin(g.cluster.Member); err != nil {
		return errors.Join(err, g.cluster.Close())
	}
	g.done.addCloser("leave the cluster", g.cluster) // only after the proxy's connections have ended or moved
	if err := g.startProxy(); err != nil {
		return err
	}
	if err := g.cluster.Join(g.life.running); err != nil {
		return err
	}
	g.done.add("hand over", func(drain context.Context) error {
		if g.life.keepsGateway() {
			g.cluster.Member.PrepareRestart()
			return nil
		}
		return g.cluster.HandOver(drain)
	})
	g.done.addStop(g.cluster.StartSharing())
	return nil
}

// startProxy starts the health checks and the worker, and continues the sessions of the previous daemon. Its clean-up waits for connections
// to end, or leaves them to the next daemon.
func (g *gateway) startProxy() error {
	g.proxy.ContinueChecks(g.prev.Checks)
	if err := g.proxy.Start(); err != nil {
		return err
	}
	g.hasStartedProxy = true
	g.proxy.ResetFrom(g.addresses.Lost)
	g.done.add("stop proxy", func(ctx context.Context) error {
		if g.life.keepsGateway() {
			g.Log.Info("stopped", "connections_left", g.proxy.Detach())
			g.record.SaveChecks(g.proxy.Checks())
		} else {
			g.Log.Info("stopped", "connections_cut", g.proxy.Stop(ctx))
		}
		return nil
	})
	return nil
}

// moveServers passes the addresses of the host names to all parts that use them.
func (g *gateway) moveServers(hostNames hostnames.AddressSelector) error {
	err := g.proxy.SetAddresses(hostNames.Addresses)
	if g.cluster != nil {
		g.cluster.Member.SetAddresses(hostNames.Addresses)
	}
	g.record.SaveNames(hostNames)
	return err
}

// facts returns the live state that the check before a reload needs.
func (g *gateway) facts() reload.LiveState {
	if g.cluster == nil {
		return reload.LiveState{}
	}
	return reload.ClusterFacts(g.cluster.Member.Nodes(), g.proxy.(controllerAdapter).InUse())
}
