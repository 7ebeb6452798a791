package controller

import (
	"errors"
	"slices"

	"sttcp/proxy/controller/observe"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/conn"
)

// dataplaneWriter writes the decisions of a group to the data plane. The methods run in the loop.
type dataplaneWriter struct {
	services serviceList // of the group
	plane    interface {
		serviceTable
		runtimeSettings
		serverTable
		recheckQueue
		connReader
		commandSender
	}
	observer *observe.Observer
	rechecks []uint16 // see recheckLater
}

// recheckLater schedules a recheck of a service's connections for the end of the step. Without it, a connection that is waiting for a
// decision would notice the decision only at its next packet.
func (w *dataplaneWriter) recheckLater(id uint16) { w.rechecks = append(w.rechecks, id) }

// recheck carries out the scheduled rechecks.
func (w *dataplaneWriter) recheck() error {
	services := w.rechecks
	w.rechecks = nil
	return w.plane.Recheck(services...)
}

// setServer sets a server's state in the data plane.
func (w *dataplaneWriter) setServer(s *service, server int, to conn.ServerState) error {
	if to == conn.ServerOut && s.Config.HasOwnLegs() {
		to = conn.ServerDrained // the worker closes these legs, because a program would mistake a reset for the end of its input
	}
	err := w.plane.SetServer(s.serverID(server), to)
	if to != conn.ServerUp {
		w.recheckLater(s.ID)
	}
	if to == conn.ServerOut && s.Config.Stateful {
		for _, each := range s.Servers {
			w.plane.ClearMissed(each.ID)
		}
	}
	return err
}

func (w *dataplaneWriter) activate(s *service, server int) error {
	if server == servers.None {
		return w.plane.SetActive(s.ID, datapath.NoServer)
	}
	if s.Config.Stateful {
		w.recheckLater(s.ID)
	}
	return w.plane.SetActive(s.ID, s.serverID(server))
}

// refuse starts or stops refusing a stateful service's clients. The recheck resets the connections that are idle.
func (w *dataplaneWriter) refuse(s *service, on bool) {
	w.plane.SetRefusing(s.ID, on)
	if on {
		w.recheckLater(s.ID)
	}
}

func (w *dataplaneWriter) freeze(s *service, on bool) {
	if wasOn := w.plane.SetFrozen(s.FrozenID(), on); wasOn && !on {
		w.recheckLater(s.FrozenID())
	}
}

// setGate opens or closes the gate of a stateful service. Clients that are waiting at the gate receive their responses when it opens.
func (w *dataplaneWriter) setGate(s *service, open bool, machine *servers.Group) {
	wasOpen := w.plane.SetGate(s.ID, open)
	switch {
	case open:
		w.recheckLater(s.ID)
	case wasOpen && keepsBackup(s, machine):
		w.observer.TrustBackup(s.ID)
	}
}

// confirmClose carries out the effect servers.ConfirmIntentionalClose. It finds the leg by the server's ID, because a reload may have
// reordered the servers since the connection was opened.
func (w *dataplaneWriter) confirmClose(s *service, id conn.ID, server int) error {
	now, exists := w.plane.Progress(id)
	leg := slices.IndexFunc(now.Legs[:], func(l conn.Leg) bool { return l.Up && l.Server == s.serverID(server) })
	if !exists || leg < 0 {
		return nil
	}
	return w.plane.SendCommand(id, conn.ForLeg(conn.CommandPortOpen, leg))
}

// doubt carries out the effect servers.SuspectRestart. A standby skips it, because a takeover probes all legs anyway.
func (w *dataplaneWriter) doubt(s *service, server int) {
	if w.plane.Serves(s.ID) {
		w.plane.Doubt(s.serverID(server))
	}
}

// doubtStateful triggers probes on the legs of all stateful services, because their servers may have restarted while no daemon was running.
func (w *dataplaneWriter) doubtStateful() {
	for _, s := range w.services.where(isStateful) {
		for i := range s.Servers {
			w.doubt(s, i)
		}
	}
}

// excludeAdded drains newly configured servers, so that they get no clients in the moment between setServices and the group's
// first effects.
func (w *dataplaneWriter) excludeAdded() (err error) {
	for _, added := range w.services.addedServers() {
		err = errors.Join(err, w.plane.SetServer(w.services[added.Service].Servers[added.Server].ID, conn.ServerDrained))
	}
	return err
}

// endOutdatedLeases ends the lease of each stateful service from which a reload has removed a server, so that clients wait for a new lease.
// The removed server misses all subsequent writes, and the voters learn that only with the new lease. Call it before setServices.
func (w *dataplaneWriter) endOutdatedLeases(leadership groupLeadership) (err error) {
	for _, s := range w.services {
		if leadership.isPassive() && s.Config.Stateful && s.HasLostServer {
			err = errors.Join(err, w.plane.SetLease(s.ID, 0))
		}
	}
	return err
}

// keepsBackup reports whether at least two servers are not stale. The gate also closes when a diverged backup becomes stale. The
// connections whose responses differed then continue with the primary alone.
func keepsBackup(s *service, machine *servers.Group) bool {
	kept := 0
	for i := range s.Servers {
		if machine.Status(s.Index, i).State != servers.Stale {
			kept++
		}
	}
	return kept > 1
}

func isStateful(s *service) bool { return s.Config.Stateful }
