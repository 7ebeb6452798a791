package controller

import (
	"slices"
	"time"

	"sttcp/proxy/servers"
)

// standbyWatchBreaks keeps what a standby learns about restarts of a group's programs, until it gets the lease. The methods run in the loop.
type standbyWatchBreaks struct {
	services    serviceList // the stateful services of the group
	events      *eventSender
	heard       *peerLiveness
	disconnects []standbyWatchBreak
}

// standbyWatchBreak is a break of a passive gateway's watch.
type standbyWatchBreak struct {
	servers.RestartWatchBroken           // the first break of this program's chain
	lastAt                     time.Time // when the latest break was noticed
}

// keep remembers that the watch of a passive gateway has broken. The active gateway may have died before it could see the
// same restart.
func (d *standbyWatchBreaks) keep(machine *servers.Group, event servers.Event) {
	broken, isDisconnect := event.(servers.RestartWatchBroken)
	if !isDisconnect {
		return
	}
	d.dropSettled(machine)
	isSame := func(b standbyWatchBreak) bool { return b.Service == broken.Service && b.Server == broken.Server }
	if i := slices.IndexFunc(d.disconnects, isSame); i >= 0 {
		d.disconnects[i].lastAt = time.Now()
	} else if !machine.MayLackData(broken.Service, broken.Server) {
		d.disconnects = append(d.disconnects, standbyWatchBreak{broken, time.Now()})
	}
}

// dropSettled forgets the breaks about which the active gateway has decided.
func (d *standbyWatchBreaks) dropSettled(machine *servers.Group) {
	d.disconnects = slices.DeleteFunc(d.disconnects, func(b standbyWatchBreak) bool {
		return machine.MayLackData(b.Service, b.Server) || d.heard.wasServedAfter(b.lastAt)
	})
}

// report tells a state machine that has just got the lease what this gateway's watch has seen.
func (d *standbyWatchBreaks) report(machine *servers.Group) {
	d.dropSettled(machine)
	for _, broken := range d.disconnects {
		d.events.step(broken.RestartWatchBroken)
	}
	d.disconnects = nil
	for _, s := range d.services {
		for i := range s.Servers {
			d.events.step(servers.RestartWatchChanged{Service: s.Index, Server: i, IsOpen: s.health.Watch(i).IsOpen()})
		}
	}
}
