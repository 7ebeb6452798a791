package consistency

import (
	"context"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// roles are the parts of the cluster, as they were at the beginning of a round.
type roles struct {
	*cluster
	primary, backup *lab.Host
	active, standby *rig.Gateway
}

// choice chooses a victim by its role, and the victim's fault. Two faults may overlap, also at the same host.
type choice func(roles) (*lab.Host, rig.Fault)

func atPrimary(f rig.Fault) choice {
	return func(r roles) (*lab.Host, rig.Fault) { return r.primary, f }
}
func atBackup(f rig.Fault) choice { return func(r roles) (*lab.Host, rig.Fault) { return r.backup, f } }
func atActive(f rig.Fault) choice {
	return func(r roles) (*lab.Host, rig.Fault) { return r.active.Host, f }
}

// hiccups are short. They let a server fall behind the other server.
var hiccups = []choice{
	atBackup(rig.Paused), atBackup(rig.Paused), atPrimary(rig.Paused), atBackup(rig.CutOff), atPrimary(rig.CutOff),
	func(r roles) (*lab.Host, rig.Fault) { return r.Lab.Host(clientHost), rig.CutOff },
}

// losses last until the other server has taken over. A killed server returns with the data that it had.
var losses = []choice{
	atPrimary(rig.Killed), atPrimary(rig.Killed), atPrimary(rig.Paused), atPrimary(rig.CutOff),
	atBackup(rig.Killed), atBackup(rig.Paused), atBackup(rig.CutOff),
}

// gatewayFaults cause a takeover if they last long enough.
var gatewayFaults = []choice{
	atActive(rig.DaemonKilled), atActive(rig.Paused), atActive(rig.CutOff),
	func(r roles) (*lab.Host, rig.Fault) { return r.active.Host, rig.PartedFrom(r.primary.Name) },
	func(r roles) (*lab.Host, rig.Fault) { return r.active.Host, rig.PartedFrom(r.backup.Name) },
	func(r roles) (*lab.Host, rig.Fault) {
		return r.active.Host, rig.PartedFrom(r.standby.Host.Name, witnessHost)
	},
	func(r roles) (*lab.Host, rig.Fault) { return r.standby.Host, rig.CutOff },
	func(r roles) (*lab.Host, rig.Fault) {
		return r.active.Host, rig.HostFault("switchover", r.trySwitchover)
	},
}

// trySwitchover moves the virtual IP, unless the gateway refuses that because of an earlier fault.
func (c *cluster) trySwitchover(gateway *lab.Host) (rig.Repair, error) {
	ctx, cancel := context.WithTimeout(c.Ctx, patientTimeout)
	defer cancel()
	if err := rig.Switchover.For(ctx, &c.Scene, gateway, 0); err != nil {
		c.Logf("no switchover: %v", err)
	}
	return rig.NoRepair, nil
}
