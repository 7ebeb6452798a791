package consistency

import (
	"context"
	"errors"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

// roles are the parts of the cluster, as they were at the beginning of a round.
type roles struct {
	*cluster
	primary, backup *lab.Host
	active, standby *rig.Gateway
}

// fault is something that breaks. Two faults may overlap, also at the same host.
type fault struct {
	name  string
	begin func(roles) (repair func() error, err error)
}

var (
	backupPaused  = fault{"backup paused", func(r roles) (func() error, error) { return r.backup.Pause() }}
	primaryPaused = fault{"primary paused", func(r roles) (func() error, error) { return r.primary.Pause() }}
	backupCutOff  = fault{"backup cut off", func(r roles) (func() error, error) { return r.backup.Isolate() }}
	primaryCutOff = fault{"primary cut off", func(r roles) (func() error, error) { return r.primary.Isolate() }}
	backupKilled  = fault{"backup killed", func(r roles) (func() error, error) { return r.kill(r.backup) }}
	primaryKilled = fault{"primary killed", func(r roles) (func() error, error) { return r.kill(r.primary) }}
)

// hiccups are short. They let one server fall behind the other one.
var hiccups = []fault{backupPaused, backupPaused, primaryPaused, backupCutOff, primaryCutOff,
	{"clients cut off", func(r roles) (func() error, error) { return r.Lab.Host(clientHost).Isolate() }},
}

// losses last until the other server has taken over.
var losses = []fault{primaryKilled, primaryKilled, primaryPaused, primaryCutOff, backupKilled, backupPaused, backupCutOff}

// gatewayFaults cause a takeover if they last long enough.
var gatewayFaults = []fault{
	{"active gateway killed", func(r roles) (func() error, error) { return crash(r.active) }},
	{"active gateway paused", func(r roles) (func() error, error) { return r.active.Host.Pause() }},
	{"active gateway cut off", func(r roles) (func() error, error) { return r.active.Host.Isolate() }},
	{"active gateway parted from the primary", func(r roles) (func() error, error) { return part(r.active.Host, r.primary) }},
	{"active gateway parted from the backup", func(r roles) (func() error, error) { return part(r.active.Host, r.backup) }},
	{"active gateway parted from the other nodes", func(r roles) (func() error, error) {
		return part(r.active.Host, r.standby.Host, r.Lab.Host(witnessHost))
	}},
	{"standby cut off", func(r roles) (func() error, error) { return r.standby.Host.Isolate() }},
	{"switchover", switchover},
}

// kill kills the programs of a server. The repair starts them with the data that they had.
func (c *cluster) kill(h *lab.Host) (repair func() error, err error) {
	return func() error { return c.restart(h) }, h.KillAll()
}

// crash kills the daemon of a gateway.
func crash(g *rig.Gateway) (repair func() error, err error) {
	return func() error {
		if g.Running() {
			return nil
		}
		return g.Restart()
	}, g.Crash()
}

// part partitions the network: a host and some others send their frames for each other to a wrong MAC address.
func part(h *lab.Host, others ...*lab.Host) (repair func() error, err error) {
	set := func(state string) (err error) {
		const command = "neigh replace %v dev eth0 %s"
		for _, other := range others {
			err = errors.Join(err, h.IP(command, other.Addr4(), state), other.IP(command, h.Addr4(), state))
		}
		return err
	}
	return func() error { return set("nud none") }, set("lladdr 02:00:00:00:00:99 nud permanent")
}

// switchover moves the virtual IP. The gateway may refuse that because of an earlier fault.
func switchover(r roles) (repair func() error, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), patientTimeout)
	defer cancel()
	if _, err := r.active.Command(ctx, "switchover", "front4"); err != nil {
		r.Logf("no switchover: %v", err)
	}
	return func() error { return nil }, nil
}
