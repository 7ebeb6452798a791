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
	watchBreaks []standbyWatchBreak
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
	if i := slices.IndexFunc(d.watchBreaks, isSame); i >= 0 {
		d.watchBreaks[i].lastAt = time.Now()
	} else if !machine.MayLackData(broken.Service, broken.Server) {
		d.watchBreaks = append(d.watchBreaks, standbyWatchBreak{broken, time.Now()})
	}
}

// dropSettled forgets the breaks about which the active gateway has decided.
func (d *standbyWatchBreaks) dropSettled(machine *servers.Group) {
	d.watchBreaks = slices.DeleteFunc(d.watchBreaks, func(b standbyWatchBreak) bool {
		return machine.MayLackData(b.Service, b.Server) || d.heard.wasServedAfter(b.lastAt)
	})
}

// report tells a state machine that has just got the lease what this gateway's watch has seen.
func (d *standbyWatchBreaks) report(machine *servers.Group) {
	d.dropSettled(machine)
	for _, broken := range d.watchBreaks {
		d.events.step(broken.RestartWatchBroken)
	}
	d.watchBreaks = nil
	for _, s := range d.services {
		for i := range s.Servers {
			d.events.step(servers.RestartWatchChanged{Service: s.Index, Server: i, IsOpen: s.health.Watch(i).IsOpen()})
		}
	}
}
