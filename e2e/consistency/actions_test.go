package consistency

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/servers"
)

// action is something that the operator of the promise test does. Each one is harmless in any state, or does nothing.
type action struct {
	name string
	do   func(*operator)
	// renewsPromises means that it ends no connection without a new promise, so former ones need not be collected before.
	renewsPromises bool
	// dropsSessions means that open connections may never get a new backup afterwards (limit 8 in docs/GUARANTEES.md).
	dropsSessions bool
}

var (
	commonActions = []action{
		{name: "all clients write", do: (*operator).writeAll},
		{name: "a slow write begins", do: (*operator).beginSlowWrite},
		{name: "a server pauses", do: func(o *operator) { o.hiccup(rig.Paused) }},
		{name: "a server is cut off", do: func(o *operator) { o.hiccup(rig.CutOff) }},
		{name: "freeze and thaw", do: (*operator).freezeAndThaw},
		{name: "rename the service", do: (*operator).renameService},
		{name: "rename a server", do: func(o *operator) { o.edit(func() { o.names[o.anyHost().Name] = o.newName() }) }},
		{name: "reorder the servers", do: func(o *operator) { o.edit(func() { slices.Reverse(o.hosts) }) }},
		{name: "exchange the addresses", do: (*operator).exchangeAddresses},
		{name: "the daemon crashes", do: (*operator).crashDaemon, dropsSessions: true},
	}
	twoLegActions = slices.Concat(
		slices.Repeat([]action{{name: "rely on the status", do: (*operator).relyOnStatus, renewsPromises: true}}, 5),
		slices.Repeat([]action{{name: "drain", do: (*operator).drain}, {name: "the servers return", do: (*operator).returnServers}}, 2),
		[]action{
			{name: "maint", do: (*operator).maint},
			{name: "ready without a copy", do: (*operator).readyWithoutCopy},
			{name: "the recipes for all servers", do: (*operator).repair},
			{name: "remove a stale server, and add it again", do: (*operator).removeAndAdd},
		})
	statefulActions = []action{{name: "replace the address of a stale server", do: (*operator).replaceAddress}}
	replicaActions  = []action{
		{name: "exchange the roles", do: (*operator).exchangeRoles},
		{name: "exchange the roles", do: (*operator).exchangeRoles},
		{name: "a server restarts", do: (*operator).restartServer},
	}
	resyncActions = []action{
		{name: "the resynchronisation crashes", do: func(o *operator) { o.restartResync(unix.SIGKILL, o.Gateways...) }},
	}
	clusterActions = []action{
		{name: "switchover", do: func(o *operator) { o.command("switchover front4") }},
		{name: "the gateway crashes", do: (*operator).crashGateway, dropsSessions: true},
	}
)

// actions returns the actions that suit the subject and its scene.
func (o *operator) actions() []action {
	all := slices.Concat(commonActions, twoLegActions)
	if o.replication != nil {
		all = slices.Concat(commonActions, replicaActions)
	}
	if o.isStateful {
		all = append(all, statefulActions...)
	}
	if o.newCopier != nil {
		all = append(all, resyncActions...)
	}
	if o.spread != nil {
		all = append(all, spreadActions...)
	} else if o.voters != nil {
		all = append(all, clusterActions...)
	}
	return all
}

func (o *operator) anyHost() *lab.Host { return pick(o.random, o.hosts) }

func (o *operator) newName() string { return fmt.Sprint("n", o.counts["actions"]) }

func (o *operator) beginSlowWrite() {
	w := pick(o.random, o.writers)
	o.slow.Go(func() { _ = w.write(slowWrite) }) // the ledger has the error
}

// hiccup causes a fault of a running server for a random time.
func (o *operator) hiccup(fault rig.Fault) {
	h := o.anyHost()
	lasts := time.Duration(o.random.IntN(4000)) * time.Millisecond
	if o.away[h] != nil {
		return
	}
	o.record("%s, for %v", h.Name, lasts)
	o.watch.hasFreshFault.Store(true)
	defer o.watch.hasFreshFault.Store(false)
	o.Must(fault.For(o.Ctx, &o.Scene, h, lasts))
}

func (o *operator) freezeAndThaw() {
	o.command("service freeze %s --timeout 3s", o.service)
	o.thaw()
}

// thaw repeats the command until it succeeds, as it asks for when the gateway has lost its lease.
func (o *operator) thaw() {
	o.Until("the end of the freeze", func() error {
		if output, ok := o.command("service thaw %s", o.service); !ok && o.isStateful {
			return errors.New(output)
		}
		return nil
	})
}

// ---- promises ----

// relyOnStatus takes a server away if the status calls the service protected.
func (o *operator) relyOnStatus() {
	if len(o.away) > 0 {
		return
	}
	if service := o.status().Services[0]; !service.Protected {
		o.record("not protected: %s", service.Unprotected)
		o.counts["not protected"]++
		return
	}
	o.promise(o.connections(), isProtected)
	o.takeAway(o.anyHost())
	if o.random.IntN(2) == 0 {
		o.returnServers()
	}
}

// drain drains a server, and takes it away if the command calls that safe.
func (o *operator) drain() {
	h := o.anyHost()
	if !o.hasBothUp() {
		return
	}
	before := o.connections()
	output, _ := o.command("server drain %s --timeout 3s %s", o.names[h.Name], o.confirmsStale())
	if strings.Contains(output, "it is safe to stop") {
		o.promise(before, isProtected)
		o.promised = append(o.promised, o.clients()...)
		o.takeAway(h)
	}
}

// maint takes a server out, if the command accepts that, and then away.
func (o *operator) maint() {
	h := o.anyHost()
	if !o.hasBothUp() {
		return
	}
	before := o.connections()
	if _, ok := o.command("server maint %s %s", o.names[h.Name], o.confirmsStale()); ok {
		o.promise(before, isProtected)
		o.takeAway(h)
	}
}

// clients returns the clients of all open connections.
func (o *operator) clients() (clients []string) {
	for _, c := range o.connections() {
		clients = append(clients, c.Client)
	}
	return clients
}

// confirmsStale returns the flag with which the recipes take a stateful server out.
func (o *operator) confirmsStale() string {
	if o.isStateful {
		return "--yes"
	}
	return ""
}

func (o *operator) hasBothUp() bool {
	return len(o.away) == 0 && !slices.ContainsFunc(o.hosts, func(h *lab.Host) bool { return o.server(h).State != servers.Up })
}

// takeAway kills a server's program or cuts its power, and waits until the gateway has noticed that. A stateful server may
// also lose its disk.
func (o *operator) takeAway(h *lab.Host) {
	fault := pick(o.random, []rig.Fault{rig.PoweredOff, rig.Killed})
	o.lostDisk[h] = o.random.IntN(2) == 0 && o.isStateful
	o.record("%s is %s; its data are lost: %t", h.Name, fault.Name, o.lostDisk[h])
	o.watch.hasFreshFault.Store(true)
	defer o.watch.hasFreshFault.Store(false)
	repair, err := fault.Begin(o.Ctx, &o.Scene, h)
	o.Must(err)
	o.away[h] = repair
	o.Until("the loss of "+h.Name, func() error {
		if s := o.server(h); s.Healthy {
			return fmt.Errorf("it is %+v", s)
		}
		return nil
	})
}

// startAgain starts a server's program, with its former data or empty.
func (o *operator) startAgain(h *lab.Host, isEmpty bool) error {
	if !isEmpty {
		return o.start(h)
	}
	if err := errors.Join(os.RemoveAll(h.File(o.store.name)), o.start(h)); err != nil {
		return err
	}
	return o.store.directly(o.Ctx, h, "empty data", func(db database) error { return db.load("") })
}

// returnServers starts the servers that are away, and waits until they pass their checks.
func (o *operator) returnServers() {
	for h, comeBack := range o.away {
		o.record("%s returns", h.Name)
		o.Must(comeBack())
		delete(o.away, h)
		o.Until("the return of "+h.Name, func() error {
			if s := o.server(h); !s.Healthy {
				return fmt.Errorf("it is %+v", s)
			}
			return nil
		})
	}
}

// readyWithoutCopy ends a rolling restart as its recipe does, which knows nothing of data.
func (o *operator) readyWithoutCopy() {
	o.returnServers()
	o.command("server ready %s --timeout 3s", o.names[o.anyHost().Name])
}

// ---- edits ----

// edit changes the file on all nodes, and reloads them, the active gateway last.
func (o *operator) edit(change func()) {
	o.status()
	change()
	others := slices.DeleteFunc(slices.Concat(o.Witnesses, o.Gateways), func(g *rig.Gateway) bool { return g == o.Gateway })
	for _, g := range append(others, o.Gateway) {
		o.Must(g.UntilReady(o.Ctx, "a node that accepts a reload", func(admin.Status) error { return nil }))
		o.Must(g.Configure(o.config()))
		_, err := g.Command(o.Ctx, "reload")
		o.Must(err)
	}
}

func (o *operator) renameService() {
	o.edit(func() { o.service = o.newName() })
	o.restartResync(unix.SIGTERM, o.Gateways...)
}

func (o *operator) exchangeAddresses() {
	a, b := o.hosts[0].Name, o.hosts[1].Name
	o.edit(func() {
		slices.Reverse(o.hosts)
		o.names[a], o.names[b] = o.names[b], o.names[a]
	})
}

// staleHost returns the index of a stale server beside one that is up, or -1. It runs.
func (o *operator) staleHost() int {
	o.returnServers()
	return slices.IndexFunc(o.hosts, func(h *lab.Host) bool {
		return o.server(h).State == servers.Stale && o.server(other(o.hosts, h)).State == servers.Up
	})
}

// removeAndAdd gives the service one server and one leg for a while.
func (o *operator) removeAndAdd() {
	if i := o.staleHost(); i >= 0 {
		both := o.hosts
		o.edit(func() { o.hosts = []*lab.Host{both[1-i]} })
		o.writeAll()
		o.edit(func() { o.hosts = both })
	}
}

// replaceAddress gives the name of a stale server to an empty one on the spare host.
func (o *operator) replaceAddress() {
	i := o.staleHost()
	if i < 0 {
		return
	}
	prev := o.hosts[i]
	all := []*lab.Host{o.Lab.Host("s1"), o.Lab.Host("s2"), o.Lab.Host("s3")}
	spare := all[slices.IndexFunc(all, func(h *lab.Host) bool { return !slices.Contains(o.hosts, h) })]
	o.Must(o.startAgain(spare, true))
	o.edit(func() {
		o.hosts[i] = spare
		o.names[spare.Name] = o.names[prev.Name]
	})
	o.Must(prev.KillAll())
}

// ---- gateways ----

func (o *operator) crashDaemon() {
	o.status()
	o.Must(rig.DaemonKilled.For(o.Ctx, &o.Scene, o.Gateway.Host, 0))
}

// crashGateway lets the active gateway's machine fail until the other one has taken over.
func (o *operator) crashGateway() {
	o.status()
	crashed, successor := o.Gateway, o.Standby()
	reconnect, err := crashed.Host.Isolate()
	o.Must(errors.Join(err, crashed.Crash()))
	o.restartResync(unix.SIGKILL, crashed)
	o.Until("a takeover", func() error {
		st, err := successor.Admin.Status(o.Ctx)
		if err == nil && !isActive(st) {
			return fmt.Errorf("%+v", st.VirtualIPs)
		}
		return err
	})
	o.Must(errors.Join(crashed.Restart(), reconnect()))
}
