package controller

import (
	"slices"
	"time"

	"sttcp/proxy/servers"
)

// keptBreaks keeps what a standby learns about restarts of a group's programs, until it gets the lease. The methods run in the loop.
type keptBreaks struct {
	services serviceList // the stateful services of the group
	events   *events
	heard    *hearing
	breaks   []keptBreak
}

// keptBreak is a break of a passive gateway's watch.
type keptBreak struct {
	servers.Disconnected           // the first break of this program's chain
	lastAt               time.Time // when the latest break was noticed
}

// keep remembers that the watch of a passive gateway has broken. The active gateway may have died before it could see the
// same restart.
func (k *keptBreaks) keep(machine *servers.Group, event servers.Event) {
	broken, isBreak := event.(servers.Disconnected)
	if !isBreak {
		return
	}
	k.dropSettled(machine)
	isSame := func(b keptBreak) bool { return b.Service == broken.Service && b.Server == broken.Server }
	if i := slices.IndexFunc(k.breaks, isSame); i >= 0 {
		k.breaks[i].lastAt = time.Now()
	} else if !machine.MayLackData(broken.Service, broken.Server) {
		k.breaks = append(k.breaks, keptBreak{broken, time.Now()})
	}
}

// dropSettled forgets the breaks about which the active gateway has decided.
func (k *keptBreaks) dropSettled(machine *servers.Group) {
	k.breaks = slices.DeleteFunc(k.breaks, func(b keptBreak) bool {
		return machine.MayLackData(b.Service, b.Server) || k.heard.wasServedAfter(b.lastAt)
	})
}

// report tells a state machine that has just got the lease what this gateway's watch has seen.
func (k *keptBreaks) report(machine *servers.Group) {
	k.dropSettled(machine)
	for _, broken := range k.breaks {
		k.events.step(broken.Disconnected)
	}
	k.breaks = nil
	for _, s := range k.services {
		for i := range s.Servers {
			k.events.step(servers.Watched{Service: s.Index, Server: i, IsOpen: s.health.Watch(i).IsOpen()})
		}
	}
}
