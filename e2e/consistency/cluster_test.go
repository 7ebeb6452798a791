package consistency

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
)

const clientHost, witnessHost = "rc", "w1"

// cluster is two gateways and a witness in front of two servers of a store. The clients are behind a router.
type cluster struct {
	labtest.T
	rig.Scene
	store   store
	servers []*lab.Host
	racing  atomic.Bool // the clients use the same key now

	// A connection that is older than a freeze and still works after the following `server ready` has joined that server.
	freezes   atomic.Int64 // how many the operator has requested
	lastReady atomic.Int64 // the number of the last one that ended with a server's return
	joins     atomic.Int64 // how many the clients have noticed
}

func newCluster(t *testing.T, s store) *cluster {
	nodes := []string{"g1", "g2", witnessHost}
	l := labtest.New(t, lab.Options{Hosts: lab.Standard(append(nodes, clientHost, "router", "s1", "s2")...)})
	c := &cluster{T: labtest.T{T: t, Ctx: t.Context()}, Lab: l, store: s, servers: []*lab.Host{l.Host("s1"), l.Host("s2")}}
	c.StartPrograms = c.restart
	for _, h := range c.servers {
		c.Must(c.restart(c.Ctx, h))
		c.Must(c.load(h, ""))
	}
	config := rig.Config{Voters: nodes, Extra: "log: {connections: 'off'}",
		Services: []rig.Service{{Name: s.name, Ports: fmt.Sprint(s.port), Extra: "stateful: true\nprotocol: " + s.name + "\n" + s.keys}}}
	c.Must(c.Launch(config))
	t.Cleanup(c.logStatus)
	return c
}

// logStatus logs the status and the connections of the gateways if the test has failed.
func (c *cluster) logStatus() {
	if !c.Failed() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), patientTimeout)
	defer cancel()
	for _, g := range c.Gateways {
		status, err1 := g.Command(ctx, "status")
		connections, err2 := g.Command(ctx, "connections")
		c.Logf("%s%s%v", status, connections, errors.Join(err1, err2))
	}
}

// roles waits until the clients have a primary, and returns the roles.
func (c *cluster) roles() roles {
	c.Helper()
	active, err := rig.Active(c.Ctx, c.Gateways)
	c.Must(err)
	primary, err := active.Primary(c.Ctx, c.store.name)
	c.Must(err)
	return roles{cluster: c, primary: c.Lab.Host(primary), backup: other(c.servers, c.Lab.Host(primary)), active: active, standby: other(c.Gateways, active)}
}

func other[T comparable](pair []T, one T) T { return pair[1-slices.Index(pair, one)] }

// restart starts a server anew, and waits until it accepts logins.
func (c *cluster) restart(ctx context.Context, h *lab.Host) error {
	if err := h.KillAll(); err != nil {
		return err
	}
	if _, err := c.store.start(ctx, h); err != nil {
		return err
	}
	return c.store.directly(ctx, h, "a login", func(database) error { return nil })
}

// load replaces the data of a server.
func (c *cluster) load(h *lab.Host, dump string) error {
	return c.store.directly(c.Ctx, h, "new data", func(db database) error { return db.load(dump) })
}

// dump returns the data of a server, when it has executed all requests that it has received.
func (c *cluster) dump(h *lab.Host) (dump string, err error) {
	err = c.store.directly(c.Ctx, h, "a dump", func(db database) error {
		sockets, err := h.Run(c.Ctx, "ss", "-Htn", "state", "established", "state", "close-wait", fmt.Sprintf("sport = :%d", c.store.port))
		if err != nil {
			return err
		}
		for socket := range strings.Lines(sockets) {
			if unread := strings.Fields(socket)[1]; unread != "0" {
				return fmt.Errorf("the server has not read all requests: %s", socket)
			}
		}
		if err := db.checkIdle(); err != nil {
			return err
		}
		dump, err = db.dump()
		return err
	})
	return dump, err
}

// operate does what an operator does until both servers are up. A command may fail only if the virtual IP moves.
func (c *cluster) operate() {
	c.Helper()
	c.Until("both servers to be up", func() error {
		g, err := rig.Active(c.Ctx, c.Gateways)
		if err != nil {
			return err
		}
		st, err := g.Admin.Status(c.Ctx)
		if err != nil {
			return err
		}
		if st.Starting {
			return fmt.Errorf("%s is starting", st.Node)
		}
		if st.Services[0].Frozen { // by an attempt that has failed
			_, err := g.Command(c.Ctx, "service", "thaw", c.store.name)
			return errors.Join(errors.New("the service was frozen"), err)
		}
		for _, s := range st.Servers {
			if s.State == "up" {
				continue
			}
			if err := c.attend(g, s, other(st.Servers, s)); err != nil {
				if !c.movedSince(st) {
					c.Fatalf("the operator cannot bring back %s: %v", s.Name, err)
				}
				c.Logf("the operator begins again, because the virtual IP has moved: %v", err)
				return err
			}
		}
		if slices.ContainsFunc(st.Servers, func(s status.Server) bool { return s.State != "up" }) {
			return fmt.Errorf("the servers were %+v", st.Servers)
		}
		return nil
	})
}

// movedSince reports whether there has been a takeover since a status.
func (c *cluster) movedSince(before admin.Status) bool {
	g, err := rig.Active(c.Ctx, c.Gateways)
	c.Must(err)
	now, err := g.Admin.Status(c.Ctx)
	c.Must(err)
	return now.VirtualIPs[0].Term != before.VirtualIPs[0].Term
}

// attend takes the next step for a server that is not up, if there is one.
func (c *cluster) attend(g *rig.Gateway, s, partner status.Server) (err error) {
	switch {
	case s.State == "down": // it has all data, and its health checks will soon succeed again
	case partner.State == "up" && c.answers(): // until then the failover is not complete
		c.Logf("bringing back %s, which is %s: %s", s.Name, s.State, s.Reason)
		err = c.bringBack(g, c.Lab.Host(s.Name))
	case partner.State == "diverged" && s.State == "stale" && s.Healthy:
		// A diverged server has answered no client, so s was the primary. It has all acknowledged writes on its disk.
		c.Logf("promoting %s, which is %s: %s", s.Name, s.State, s.Reason)
		_, err = g.Command(c.Ctx, "server", "promote", s.Name, "--yes")
	}
	return err
}

// answers reports whether a new client gets a response through the gateway.
func (c *cluster) answers() bool {
	p := &pool{cluster: c, history: newHistory(), timeout: patientTimeout}
	defer p.close()
	return p.send(0, request{verb: read, key: "unused"}) == nil
}

// bringBack gives a server a copy of the other one's data, by the steps in docs/OPERATIONS.md.
func (c *cluster) bringBack(g *rig.Gateway, h *lab.Host) error {
	// The old program may still have requests to execute. The health checks must find its end, or they would take
	// the new one for a restart after the copy.
	if err := errors.Join(h.KillAll(), c.waitStale(g, h, false), c.restart(c.Ctx, h), c.waitStale(g, h, true)); err != nil {
		return err
	}
	if err := c.waitAnswered(g); err != nil {
		return err
	}
	freeze := c.freezes.Add(1)
	if _, err := g.Command(c.Ctx, "service", "freeze", c.store.name); err != nil {
		return err
	}
	dump, err := c.dump(other(c.servers, h))
	if err != nil {
		return err
	}
	if err := c.load(h, dump); err != nil {
		return err
	}
	if _, err := g.Command(c.Ctx, "server", "ready", h.Name, "--copied"); err != nil {
		return err
	}
	c.lastReady.Store(freeze)
	return nil
}

// waitAnswered waits until the gateway has seen a response on each open connection. After a takeover, a connection blocks a freeze
// until its client uses the connection again: see docs/GUARANTEES.md. The clients continue, so the freeze still meets requests in flight.
func (c *cluster) waitAnswered(g *rig.Gateway) error {
	wasAnswered := map[uint64]bool{} // by the ID of the connection
	return lab.Until(c.Ctx, "a response on each connection", func() error {
		list, err := g.Admin.Connections(c.Ctx, admin.ConnFilter{})
		if err != nil {
			return err
		}
		var unanswered []string
		for _, conn := range list.Connections {
			if !conn.Unanswered {
				wasAnswered[conn.ID] = true
			}
			if !wasAnswered[conn.ID] {
				unanswered = append(unanswered, conn.Client)
			}
		}
		if len(unanswered) > 0 {
			return fmt.Errorf("the gateway has seen no response to %v", unanswered)
		}
		return nil
	})
}

// waitStale waits until a server is stale, and its health checks have a result.
func (c *cluster) waitStale(g *rig.Gateway, h *lab.Host, healthy bool) error {
	ctx, cancel := context.WithTimeout(c.Ctx, patientTimeout)
	defer cancel()
	return lab.Until(ctx, fmt.Sprintf("%s to be stale, healthy: %v", h.Name, healthy), func() error {
		servers, err := g.Admin.Servers(ctx)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(servers, func(s status.Server) bool { return s.Name == h.Name && s.State == "stale" && s.Healthy == healthy }) {
			return fmt.Errorf("the servers are %+v", servers)
		}
		return nil
	})
}
