package world

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
)

// WaitStates waits for the servers' states, such as "s1 stale, s2 up".
func (w *World) WaitStates(want string) {
	w.Helper()
	w.Must(w.Gateway.WaitStates(w.Ctx, want))
}

// Service returns the status of a service.
func (w *World) Service(name string) status.Service {
	w.Helper()
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	for _, s := range st.Services {
		if s.Name == name {
			return s
		}
	}
	w.Fatalf("the gateway has no service %s", name)
	return status.Service{}
}

// WaitNoConnections waits until the gateway has no connections.
func (w *World) WaitNoConnections() {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, "an idle gateway", func(st admin.Status) error {
		for _, s := range st.Services {
			if s.Connections != 0 {
				return fmt.Errorf("service %s has %d connections", s.Name, s.Connections)
			}
		}
		return nil
	}))
}

// AwaitStatusOf waits until the status of a connection meets a condition, and returns it.
func (w *World) AwaitStatusOf(c *rig.Conn, what string, holds func(status.Connection) bool) (found status.Connection) {
	w.Helper()
	w.Until(what, func() error {
		list, err := w.Gateway.Admin.Connections(w.Ctx, admin.ConnFilter{Client: c.LocalAddr().String()})
		for _, found = range list.Connections {
			if holds(found) {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("the gateway lists %+v", list.Connections))
	})
	return found
}

// PrimaryHost returns the server that is the primary of most connections.
func (w *World) PrimaryHost() *lab.Host {
	w.Helper()
	primary, err := w.BusiestPrimary(w.Ctx)
	w.Must(err)
	return primary
}

// WaitFinding waits for a finding that contains a text.
func (w *World) WaitFinding(kind status.FindingKind, text string) {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, "the finding "+text, func(st admin.Status) error {
		if slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Kind == kind && strings.Contains(f.Text, text) }) {
			return nil
		}
		return fmt.Errorf("findings: %v", st.Findings)
	}))
}

// WaitUnhealthy waits until a server fails its health checks.
func (w *World) WaitUnhealthy(host string) {
	w.Helper()
	w.Until(host+"'s health checks to fail", func() error {
		if w.Healthy(host) == nil {
			return errors.New("it still counts as healthy")
		}
		return nil
	})
}

// WaitJoined waits until the client's connection uses exactly these servers, and would survive the loss of a server.
func (w *World) WaitJoined(talk *rig.Client, servers ...string) {
	w.Helper()
	ctx, cancel := context.WithCancel(w.Ctx)
	defer cancel()
	w.Must(lab.Until(ctx, fmt.Sprintf("legs at %v", servers), func() error {
		if !talk.Running() {
			cancel()
			return errors.Join(errors.New("the client has ended"), talk.Err())
		}
		return w.ProtectedBy(talk.Conn, servers...)
	}))
}

// ProtectedBy returns nil if a connection has legs at exactly these servers, and would survive the loss of one.
func (w *World) ProtectedBy(c *rig.Conn, servers ...string) error {
	conn, err := w.Connection(c)
	if err == nil && !(conn.Protected && slices.Equal(LiveLegs(conn), servers)) {
		err = fmt.Errorf("the connection is %+v", conn)
	}
	return err
}

// Connection returns the status of a client's connection.
func (w *World) Connection(c *rig.Conn) (status.Connection, error) {
	list, err := w.Gateway.Admin.Connections(w.Ctx, admin.ConnFilter{Client: c.LocalAddr().String()})
	if err != nil {
		return status.Connection{}, err
	}
	// Linux gives two connections the same source port if their destinations differ.
	found := slices.DeleteFunc(list.Connections, func(listed status.Connection) bool { return listed.Address != c.RemoteAddr().String() })
	if len(found) != 1 {
		return status.Connection{}, fmt.Errorf("the gateway has %d connections from %v to %v", len(found), c.LocalAddr(), c.RemoteAddr())
	}
	return found[0], nil
}

// LiveLegs returns the sorted names of a connection's servers.
func LiveLegs(c status.Connection) (servers []string) {
	for _, leg := range c.Legs {
		if leg.Up {
			servers = append(servers, leg.Server)
		}
	}
	slices.Sort(servers)
	return servers
}

// WaitLegs waits until a connection has legs at exactly these servers.
func (w *World) WaitLegs(c *rig.Conn, servers ...string) {
	w.Helper()
	w.Until(fmt.Sprintf("legs at %v", servers), func() error { return w.HasLegs(c, servers...) })
}

// HasLegs returns nil if a connection has legs at exactly these servers.
func (w *World) HasLegs(c *rig.Conn, servers ...string) error {
	conn, err := w.Connection(c)
	if err == nil && !slices.Equal(LiveLegs(conn), servers) {
		err = fmt.Errorf("the connection is %+v", conn)
	}
	return err
}

// Healthy returns nil if the health checks of a server (NAME or SERVICE/NAME) succeed.
func (w *World) Healthy(name string) error {
	servers, err := w.Gateway.Admin.Servers(w.Ctx)
	if err != nil {
		return err
	}
	for _, s := range servers {
		if s.Healthy && (s.Name == name || s.Service+"/"+s.Name == name) {
			return nil
		}
	}
	return fmt.Errorf("server %s is not healthy", name)
}
