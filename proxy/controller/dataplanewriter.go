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
	plane    kernel
	observer *observe.Observer
	rechecks []uint16 // see recheckLater
}

// recheckLater schedules a recheck of a service's connections for the end of the step. Without it, a connection that waits
// for a decision would notice the decision only at its next packet.
func (st *dataplaneWriter) recheckLater(id uint16) {
	if !slices.Contains(st.rechecks, id) {
		st.rechecks = append(st.rechecks, id)
	}
}

// recheck carries out the scheduled rechecks.
func (st *dataplaneWriter) recheck() (err error) {
	for _, id := range st.rechecks {
		err = errors.Join(err, st.plane.Recheck(id))
	}
	st.rechecks = nil
	return err
}

// setServer sets a server's state in the data plane.
func (st *dataplaneWriter) setServer(s *service, server int, to conn.ServerState) error {
	if to == conn.ServerOut && s.Config.HasOwnLegs() {
		to = conn.ServerDrained // the worker ends these legs, because a program would take a reset for the end of its input
	}
	err := st.plane.SetServer(s.serverID(server), to)
	if to != conn.ServerUp {
		st.recheckLater(s.ID)
	}
	if to == conn.ServerOut && s.Config.Stateful {
		for _, each := range s.Servers {
			st.plane.ClearMissed(each.ID)
		}
	}
	return err
}

func (st *dataplaneWriter) activate(s *service, server int) error {
	if server == servers.None {
		return st.plane.SetActive(s.ID, datapath.NoServer)
	}
	if s.Config.Stateful {
		st.recheckLater(s.ID)
	}
	return st.plane.SetActive(s.ID, s.serverID(server))
}

// refuse begins or ends the refusal of a stateful service's clients. The recheck resets the silent ones.
func (st *dataplaneWriter) refuse(s *service, on bool) {
	st.plane.SetRefusing(s.ID, on)
	if on {
		st.recheckLater(s.ID)
	}
}

func (st *dataplaneWriter) freeze(s *service, on bool) {
	if wasOn := st.plane.SetFrozen(s.FrozenID(), on); wasOn && !on {
		st.recheckLater(s.FrozenID())
	}
}

// setGate opens or closes the gate of a stateful service. Clients that wait at it get their responses when it opens.
func (st *dataplaneWriter) setGate(s *service, open bool, machine *servers.Group) {
	wasOpen := st.plane.SetGate(s.ID, open)
	switch {
	case open:
		st.recheckLater(s.ID)
	case wasOpen && keepsBackup(s, machine):
		st.observer.TrustBackup(s.ID)
	}
}

// confirmClose carries out the effect servers.ConfirmClose. It finds the leg by the server's ID, because a reload may have
// reordered the servers since the connection was opened.
func (st *dataplaneWriter) confirmClose(s *service, id conn.ID, server int) error {
	now, exists := st.plane.Progress(id)
	leg := slices.IndexFunc(now.Legs[:], func(l conn.Leg) bool { return l.Up && l.Server == s.serverID(server) })
	if !exists || leg < 0 {
		return nil
	}
	return st.plane.SendCommand(id, conn.Command{Kind: conn.CommandPortOpen, Leg: leg})
}

// doubt carries out the effect servers.SuspectRestart. A standby skips it, because a takeover probes all legs anyway.
func (st *dataplaneWriter) doubt(s *service, server int) {
	if st.plane.Serves(s.ID) {
		st.plane.Doubt(s.serverID(server))
	}
}

// doubtStateful has the legs of all stateful services probed, because their servers may have restarted while no daemon ran.
func (st *dataplaneWriter) doubtStateful() {
	for _, s := range st.services.where(isStateful) {
		for i := range s.Servers {
			st.doubt(s, i)
		}
	}
}

// excludeAdded drains newly configured servers, so that they get no clients in the moment between setServices and the group's
// first effects.
func (st *dataplaneWriter) excludeAdded() (err error) {
	for _, added := range st.services.addedServers() {
		err = errors.Join(err, st.plane.SetServer(st.services[added.Service].Servers[added.Server].ID, conn.ServerDrained))
	}
	return err
}

// endOutdatedLeases ends the lease of each stateful service from which a reload has removed a server, so that clients wait
// for a new lease. The removed server misses all further writes, and the voters learn that only with the new lease. Call it
// before setServices.
func (st *dataplaneWriter) endOutdatedLeases(decider leadership) (err error) {
	for _, s := range st.services {
		if decider.isPassive() && s.Config.Stateful && s.HasLostServer {
			err = errors.Join(err, st.plane.SetLease(s.ID, 0))
		}
	}
	return err
}

// keepsBackup reports whether at least two servers are not stale. The gate also closes when a diverged backup becomes stale. The
// connections that have differed then continue with the primary alone.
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
