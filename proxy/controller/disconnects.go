package controller

import (
	"slices"
	"time"

	"sttcp/proxy/servers"
)

// pendingDisconnects keeps what a standby learns about restarts of a group's programs, until it gets the lease. The methods run in the loop.
type pendingDisconnects struct {
	services    serviceList // the stateful services of the group
	events      *eventSender
	heard       *peerLiveness
	disconnects []pendingDisconnect
}

// pendingDisconnect is a break of a passive gateway's watch.
type pendingDisconnect struct {
	servers.WatchBroken           // the first break of this program's chain
	lastAt              time.Time // when the latest break was noticed
}

// keep remembers that the watch of a passive gateway has broken. The active gateway may have died before it could see the
// same restart.
func (d *pendingDisconnects) keep(machine *servers.Group, event servers.Event) {
	broken, isDisconnect := event.(servers.WatchBroken)
	if !isDisconnect {
		return
	}
	d.dropSettled(machine)
	isSame := func(b pendingDisconnect) bool { return b.Service == broken.Service && b.Server == broken.Server }
	if i := slices.IndexFunc(d.disconnects, isSame); i >= 0 {
		d.disconnects[i].lastAt = time.Now()
	} else if !machine.MayLackData(broken.Service, broken.Server) {
		d.disconnects = append(d.disconnects, pendingDisconnect{broken, time.Now()})
	}
}

// dropSettled forgets the breaks about which the active gateway has decided.
func (d *pendingDisconnects) dropSettled(machine *servers.Group) {
	d.disconnects = slices.DeleteFunc(d.disconnects, func(b pendingDisconnect) bool {
		return machine.MayLackData(b.Service, b.Server) || d.heard.wasServedAfter(b.lastAt)
	})
}

// report tells a state machine that has just got the lease what this gateway's watch has seen.
func (d *pendingDisconnects) report(machine *servers.Group) {
	d.dropSettled(machine)
	for _, broken := range d.disconnects {
		d.events.step(broken.WatchBroken)
	}
	d.disconnects = nil
	for _, s := range d.services {
		for i := range s.Servers {
			d.events.step(servers.WatchChanged{Service: s.Index, Server: i, IsOpen: s.health.Watch(i).IsOpen()})
		}
	}
}
