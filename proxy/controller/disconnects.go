package controller

import (
	"slices"
	"time"

	"sttcp/proxy/servers"
)

// standbyWatchBreaks records the signs of server restarts that a standby sees, until it wins the lease. The methods run in the loop.
type standbyWatchBreaks struct {
	services    serviceList // the stateful services of the group
	events      *eventSender
	heard       *peerLiveness
	watchBreaks []standbyWatchBreak
}

// standbyWatchBreak records that a passive gateway's restart watch (its idle connection to a server) broke.
type standbyWatchBreak struct {
	servers.RestartWatchBroken           // the first in a series of breaks for this server
	lastAt                     time.Time // when the latest break was noticed
}

// keep remembers that the watch of a passive gateway has broken. The active gateway may have died before it could see the
// same restart.
func (wb *standbyWatchBreaks) keep(machine *servers.Group, event servers.Event) {
	broken, isDisconnect := event.(servers.RestartWatchBroken)
	if !isDisconnect {
		return
	}
	wb.dropDecided(machine)
	isSame := func(b standbyWatchBreak) bool { return b.Service == broken.Service && b.Server == broken.Server }
	if i := slices.IndexFunc(wb.watchBreaks, isSame); i >= 0 {
		wb.watchBreaks[i].lastAt = time.Now()
	} else if !machine.MayLackData(broken.Service, broken.Server) {
		wb.watchBreaks = append(wb.watchBreaks, standbyWatchBreak{broken, time.Now()})
	}
}

// dropDecided forgets the breaks that the active gateway has already dealt with.
func (wb *standbyWatchBreaks) dropDecided(machine *servers.Group) {
	wb.watchBreaks = slices.DeleteFunc(wb.watchBreaks, func(b standbyWatchBreak) bool {
		return machine.MayLackData(b.Service, b.Server) || wb.heard.wasServedAfter(b.lastAt)
	})
}

// report passes the breaks that this gateway saw to a state machine that has just won the lease.
func (wb *standbyWatchBreaks) report(machine *servers.Group) {
	wb.dropDecided(machine)
	for _, broken := range wb.watchBreaks {
		wb.events.step(broken.RestartWatchBroken)
	}
	wb.watchBreaks = nil
	for _, s := range wb.services {
		for i := range s.Servers {
			wb.events.step(servers.RestartWatchChanged{Service: s.Index, Server: i, IsOpen: s.health.Watch(i).IsOpen()})
		}
	}
}
