package consistency

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
)

// This file has the steps of docs/OPERATIONS.md and docs/DATA.md for the operator of the promise test.

// repair does what the status asks for, until the servers are up.
func (o *operator) repair() {
	o.Helper()
	o.returnServers()
	ctx, cancel := context.WithTimeout(o.Ctx, 2*time.Minute)
	defer cancel()
	o.Must(lab.Until(ctx, "the repair", func() error {
		if s := o.status().Services[0]; s.Frozen && s.ThawAt.IsZero() { // only the resynchronisation sets a limit
			o.thaw()
		}
		for _, h := range o.hosts {
			if s := o.server(h); s.State != servers.Up && (o.replication == nil || h == o.writable) {
				o.attend(h, s)
				return fmt.Errorf("%s is %s: %s", h.Name, s.State, s.Reason)
			}
		}
		return nil
	}))
}

// attend takes the next step for a server that is not up, if there is one.
func (o *operator) attend(h *lab.Host, s status.Server) {
	partner := o.server(other(o.hosts, h))
	switch {
	case s.State == servers.Down || !s.Healthy || !partner.Healthy && o.replication == nil:
	case s.State == servers.Drained || s.State == servers.InMaint:
		o.command("server ready %s --timeout 3s", s.Name)
	case o.newCopier != nil && s.CopyFrom != "" && s.AdminState == servers.Ready: // the resynchronisation attends to the server
	case partner.State == servers.Up:
		o.bringBack(h)
	case partner.State == servers.Drained || partner.State == servers.InMaint:
		o.command("server ready %s --timeout 3s", partner.Name)
	case partner.State != servers.Down:
		o.promote()
	}
}

// promote makes a server primary that has all confirmed writes, when the gateway knows of none.
func (o *operator) promote() {
	i := slices.IndexFunc(o.hosts, func(h *lab.Host) bool { return o.checkHasWrites(h) == nil })
	if i >= 0 {
		o.counts["promotions"]++
		o.command("server promote %s --yes", o.names[o.hosts[i].Name])
	}
}

// bringBack gives a stale or diverged server a copy of the other one's data. A client may begin a slow write just before.
func (o *operator) bringBack(h *lab.Host) {
	o.record("bringing back %s: %s", h.Name, o.server(h).Reason)
	if !o.isStateful { // a session that the server cannot join would make it stale again
		o.killUnjoinable()
	}
	hasSlowWrite := o.random.IntN(3) == 0
	if hasSlowWrite {
		o.beginSlowWrite()
		time.Sleep(slowWrite / 5) // a busy host only makes the round easier
	}
	if _, ok := o.command("service freeze %s --timeout 5s", o.service); !ok {
		o.thaw()
		o.killUnjoinable() // a busy one that the gateway does not follow blocks each freeze, and ready would close it anyway
		o.writeAll()       // the gateway cannot know whether a connection has its response after a takeover
		return
	}
	var dump string
	o.Must(o.store.directly(o.Ctx, other(o.hosts, h), "a dump", func(db database) (err error) {
		dump, err = db.dump()
		return err
	}))
	o.load(h, dump)
	if hasSlowWrite {
		time.Sleep(slowWrite) // the copy takes a while
	}
	if _, ok := o.command("server ready %s --copied --timeout 10s", o.names[h.Name]); ok {
		o.counts["copies"]++
	}
}

// killUnjoinable ends the connections that no server can join.
func (o *operator) killUnjoinable() {
	for _, c := range o.connections() {
		if c.CannotJoin != "" {
			o.command("connections kill %s", c.Client)
		}
	}
}

// replication is how a store replicates by itself.
type replication struct {
	startReplica func(ctx context.Context, h, of *lab.Host) (*lab.Process, error)
	// exchange makes the replica writable, and the master its replica. The service is frozen, and the replica has all data.
	exchange func(o *operator, master, replica *lab.Host) error
}

var redisReplication = replication{rig.StartRedisReplica, func(o *operator, master, replica *lab.Host) error {
	replicate := func(h *lab.Host, of ...string) error {
		return o.store.directly(o.Ctx, h, "another role", func(db database) error {
			_, err := db.(redis).command(append([]string{"REPLICAOF"}, of...)...)
			return err
		})
	}
	return errors.Join(replicate(replica, "NO", "ONE"), replicate(master, replica.Addr4().String(), "6379"))
}}

// exchangeRoles moves the clients to the replica. If thaw reports no connection, it has promised that all have moved.
func (o *operator) exchangeRoles() {
	o.repair()
	if _, ok := o.command("service freeze %s --timeout 5s", o.service); !ok {
		o.thaw()
		return
	}
	master, replica := o.writable, other(o.hosts, o.writable)
	o.Until("the replica to have all data", func() error { return o.checkHasWrites(replica) })
	before := o.connections()
	o.writable = replica
	o.Must(o.replication.exchange(o, master, replica))
	if _, ok := o.command("service thaw %s --timeout 10s", o.service); ok {
		o.promise(before, func(c status.Connection) bool { return c.CannotJoin == "" })
	}
}

// restartServer kills a server of a replicated store, and starts it with its data and its role.
func (o *operator) restartServer() {
	h := o.anyHost()
	o.takeAway(h)
	o.Must(o.away[h]())
	delete(o.away, h)
	o.writeAll() // an idle client learns only now that its connection has ended with the server
}
