package applications

import (
	"errors"
	"os/exec"
	"slices"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
)

// column is a column of the document's table: what happens to each application.
type column struct {
	name         string
	description  string // for the document
	needsCluster bool
	sharesData   bool // the clients are those of row.shared
	expected     func(row) outcome
	cause        func(*trial) // it is called while the client waits between two steps
}

var columns = []column{
	{
		name:        "server killed",
		description: "All programs of the server whose responses the client gets are killed with SIGKILL.",
		expected:    func(r row) outcome { return r.killed },
		cause:       killServer,
	},
	{
		name: "both serviced in turn",
		description: "A rolling restart: each server is taken out, restarted and brought back with the gateway's commands, " +
			"while the client goes on working.",
		expected: func(r row) outcome { return r.serviced },
		cause:    serviceBoth,
	},
	{
		name:         "gateway lost",
		description:  "The machine of the active gateway vanishes, in a cluster of two gateways and a witness.",
		needsCluster: true,
		expected:     func(r row) outcome { return r.gatewayLost },
		cause:        killGateway,
	},
	sharedData,
}

func killServer(t *trial) {
	if t.want == survives && t.service.Legs > 1 { // the backup may still be on its way
		t.waitConnections("protection", func(c status.Connection) error {
			if !c.Protected && !c.Unverified {
				return errors.New(c.Unprotected)
			}
			return nil
		})
	}
	primary := t.primary()
	t.Must(primary.KillAll())
	if t.row.afterKill != nil {
		t.row.afterKill(t, t.other(primary))
	}
	if t.row.replicated { // a new connection needs the promoted replica
		t.waitState(primary, "down")
		t.waitState(t.other(primary), "up")
	}
}

func killGateway(t *trial) {
	standby := t.Standby()
	if t.connections()[0].Termination == "" { // with TLS or SSH termination, the client's connection ends in the active gateway
		for _, s := range t.sockets() {
			t.Must(standby.WaitReplicated(t.Ctx, s.local, s.remote))
		}
	}
	_, err := rig.PoweredOff.Begin(t.Ctx, &t.Scene, t.Gateway.Host)
	t.Must(err)
	t.Gateway = standby
}

func serviceBoth(t *trial) {
	service := t.row.service
	if service == nil {
		service = serviceStateless
	}
	first := t.primary()
	for _, server := range []*lab.Host{first, t.other(first)} {
		t.client.workDuring(func() { service(t, server, t.other(server)) })
		t.client.steps(stepsAround)
	}
}

// commandTimeout is the --timeout of a command that must succeed.
const commandTimeout = "--timeout=1m"

// serviceStateless services a server that needs no copy of data.
func serviceStateless(t *trial, server, _ *lab.Host) {
	t.drain(server)
	t.restart(server)
	t.sttcp("server", "ready", t.nameOf(server), commandTimeout)
}

// serviceAtOnce services a server whose clients never leave by themselves.
func serviceAtOnce(t *trial, server, _ *lab.Host) {
	t.sttcp("server", "maint", t.nameOf(server), "--yes")
	t.restart(server)
	t.sttcp("server", "ready", t.nameOf(server), commandTimeout)
}

// drain waits until no connection needs a server. If the row says that the wait for a connection's last server
// is in vain, the operator ends it.
func (t *trial) drain(server *lab.Host) {
	if t.want != delaysDrain || t.hasLegAt(t.other(server)) {
		t.sttcp("server", "drain", t.nameOf(server), commandTimeout)
		return
	}
	const stillWaiting = 3 // the exit status
	out, err := t.Gateway.Command(t.Ctx, "server", "drain", t.nameOf(server), "--timeout=3s")
	t.Log(out)
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != stillWaiting {
		t.Must(err)
		return
	}
	t.connections() // the wait has not ended them
	t.drainWaited = true
	t.sttcp("server", "maint", t.nameOf(server), "--yes")
}

// hasLegAt reports whether a server takes part in the client's first connection.
func (t *trial) hasLegAt(server *lab.Host) bool {
	return slices.Contains(t.connections()[0].Legs, status.Leg{Server: t.nameOf(server), Up: true})
}

// serviceStateful returns the function that services a server of a stateful service. restore gets the server stopped.
// It must start it with the other one's data, and call freeze before it copies the last changes.
func serviceStateful(restore func(t *trial, server, other *lab.Host, freeze func())) func(*trial, *lab.Host, *lab.Host) {
	return func(t *trial, server, other *lab.Host) {
		t.sttcp("server", "drain", t.nameOf(server), "--yes")
		t.Must(server.KillAll())
		t.Must(t.Gateway.WaitHealth(t.Ctx, t.nameOf(server), false)) // so that the next result is about the new program
		restore(t, server, other, func() { t.sttcp("service", "freeze", t.service.Name, commandTimeout) })
		t.sttcp("server", "ready", t.nameOf(server), "--copied", commandTimeout)
	}
}

// restoreNothing is the restore of serviceStateful for a server whose responses do not depend on its data.
func restoreNothing(t *trial, server, _ *lab.Host, freeze func()) {
	t.row.start(t, server)
	freeze()
}

// restart kills a server's programs, and starts them again.
func (t *trial) restart(server *lab.Host) {
	t.Must(server.KillAll())
	t.row.start(t, server)
}
