package world

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// Roles waits until the gateways are in sync, and returns them. The active one becomes w.Gateway.
func (w *World) Roles() (active, standby *rig.Gateway) {
	w.Helper()
	w.Must(w.WaitActive(w.Ctx))
	return w.Gateway, w.Standby()
}

// LongLease is a cluster.timing whose lease does not expire during a planned handover, even if the test machine stalls.
const LongLease = "{heartbeat: 200ms, lease: 20s}"

// FindActive sets w.Gateway when both gateways are in sync and reach all servers.
func (w *World) FindActive() {
	w.Helper()
	for _, g := range w.Gateways {
		w.Must(g.WaitUp(w.Ctx))
	}
	w.Must(w.WaitActive(w.Ctx))
}

// StartPair starts two gateways, and returns them when the first one is active.
func (w *World) StartPair(service rig.Service) (active, standby *rig.Gateway) {
	w.Helper()
	w.Must(w.Launch(rig.Config{Voters: []string{"g1", "g2"}, Services: []rig.Service{service}}))
	return w.Roles()
}

// WaitReplicated waits until the standby has a connection of the active gateway.
func (w *World) WaitReplicated(c *rig.Conn) {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Ctx, Patience)
	defer cancel()
	w.Must(w.Standby().WaitReplicated(ctx, c.LocalAddr().(*net.TCPAddr).AddrPort(), c.RemoteAddr().(*net.TCPAddr).AddrPort()))
}

// IsActive returns a condition for rig.Gateway.Until: a gateway is active.
func IsActive(name string) func(admin.Status) error {
	return func(st admin.Status) error {
		if active := st.VirtualIPs[0].Active; active != name {
			return fmt.Errorf("%q is active", active)
		}
		return nil
	}
}

// NewDuo starts a cluster of two gateways for an echo service, and does not wait for it. A stateful one also has a witness.
func NewDuo(t *testing.T, stateful bool) *World {
	t.Helper()
	nodes, extra := []string{"g1", "g2"}, ""
	if stateful {
		nodes, extra = append(nodes, "w1"), "stateful: true" // with a witness
	}
	if Slow > 1 {
		extra += "\nhealth: {interval: 1s, timeout: 5s}\nlag: {limit: 20s}"
	}
	return NewDuoFor(t, UsualTiming(), TestServer(EchoPort), rig.Service{Name: "echo", Ports: fmt.Sprint(EchoPort), Extra: extra}, nodes...)
}

// UsualTiming returns the value of cluster.timing for this machine.
func UsualTiming() string {
	if Slow > 1 {
		return "{heartbeat: 2s, lease: 20s}"
	}
	return "" // the default
}

// NewDuoFor is NewDuo for any service. The nodes are g1, g2, and perhaps the witness w1.
func NewDuoFor(t *testing.T, timing string, server StartServer, service rig.Service, nodes ...string) *World {
	t.Helper()
	d := New(t, lab.Options{}, nodes[1:]...)
	d.T = labtest.Limit(t, 20*time.Minute)
	d.Serve(server)
	d.Must(d.Launch(rig.Config{Voters: nodes, Timing: timing, Services: []rig.Service{service}}))
	return d
}

// FollowTakeover waits until the standby is active, and makes it w.Gateway.
func (w *World) FollowTakeover() {
	w.Helper()
	w.Gateway = w.Standby()
	w.Must(w.Gateway.Until(w.Ctx, "a takeover", IsActive(w.Gateway.Host.Name)))
}
