package controller

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"sttcp/proxy/front/control"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/state"
)

// This file passes the workers' reports about the writes of FTP to the groups, see proxy/servers/writes.go.

// writer is what the loop knows about one worker's writes to one service.
type writer struct {
	writes   *control.Writes // of its latest heartbeat; nil if the worker lacks the service
	isHeard  bool            // it has sent this daemon a heartbeat
	hasEnded bool
}

// postToFTP makes the loop call f for each FTP service.
func (w *workers) postToFTP(f func(*service)) {
	for _, s := range w.services {
		if s.Config.IsFTP() {
			w.c.loop.post(func() { f(s) })
		}
	}
}

func (w *workers) noteWatched(pid int) {
	w.postToFTP(func(s *service) { s.writers[pid] = writer{} })
}

// noteAdopted reports that noteWatched was called for all workers that former daemons have left.
func (w *workers) noteAdopted() {
	w.postToFTP(func(s *service) {
		s.knowsWriters = true
		s.reportWrites()
	})
}

func (w *workers) noteWrites(pid int, byService map[string]*control.Writes) {
	w.postToFTP(func(s *service) {
		s.writers[pid] = writer{writes: byService[s.Key], isHeard: true}
		s.reportWrites()
	})
}

func (w *workers) noteExited(pid int) {
	w.postToFTP(func(s *service) {
		last := s.writers[pid]
		last.hasEnded = true
		s.writers[pid] = last
		s.reportWrites()
	})
}

// reportWrites tells the group what the workers have last reported. It runs in the loop.
func (s *service) reportWrites() {
	awaitsLease := s.group.isPassive() && !s.firstShard.isStandby.Load()
	if !s.knowsWriters || awaitsLease {
		return
	}
	for _, each := range s.writers { // first, so that no version of the decisions lacks both a mark and the intent
		s.reportChanges(each.writes)
	}
	s.reportWriters() // the last heartbeat of a worker that has ended counts too
	before := len(s.writers)
	maps.DeleteFunc(s.writers, func(_ int, each writer) bool { return each.hasEnded })
	if len(s.writers) < before {
		s.reportWriters()
	}
}

// reportChanges tells the group which servers have a worker's writes. It runs in the loop.
func (s *service) reportChanges(writes *control.Writes) {
	if writes.GetHasUploads() {
		s.group.step(servers.Uploaded{Service: s.Index})
	}
	for _, partial := range writes.GetPartials() {
		executed := servers.Executed{Service: s.Index}
		for i, server := range s.Latest().Servers {
			if slices.Contains(partial.GetServers(), uint32(server.ID)) {
				executed.Servers = append(executed.Servers, i)
			}
		}
		s.group.step(executed)
	}
}

// reportWriters tells the group the workers' intents. A standby keeps those of the active gateway. It runs in the loop.
func (s *service) reportWriters() {
	if s.firstShard.isStandby.Load() {
		return
	}
	all := servers.Writers{Service: s.Index, Intents: servers.Intents{}}
	for pid, each := range s.writers {
		name := fmt.Sprintf("%s/%d", s.c.datapath.Table(), pid) // the table has another name after a reboot, and on each gateway
		if each.isHeard {
			all.Intents[name] = each.writes.GetIntent()
		} else {
			all.Unheard = append(all.Unheard, name)
		}
	}
	s.group.step(all)
}

// endFormerWrites reports that no write from before a takeover goes on.
func (shard *Shard) endFormerWrites() {
	for _, s := range shard.services {
		if s.Config.IsFTP() && shard == s.firstShard {
			s.group.report(servers.Writers{Service: s.Index})
		}
	}
}

// isDurable reports whether a decision would survive this gateway. storedAt is when the disk has got it, or zero. If the standbys
// have yet to confirm the decision, the FTP services are published again when they have.
func (c *Controller) isDurable(storedAt time.Time) bool {
	return !storedAt.IsZero() && c.replication.hasShared(storedAt)
}

// answerWrites adds to the settings of an FTP service what its writes wait for.
func (w *workers) answerWrites(s *state.Service, to *control.Service) {
	to.FreezeId = s.FreezeID
	to.StoredIntents = nil
	if len(s.Intents) > 0 && w.c.isDurable(s.IntentsStoredAt) {
		to.StoredIntents = slices.Sorted(maps.Values(s.Intents))
	}
	for i, server := range to.Servers {
		server.IsStale = w.c.isDurable(s.States[i].MissStoredAt)
	}
}

// mayLeaveIntent reports whether a gateway that took over now could find an intent, and would then make a server stale.
func (s *service) mayLeaveIntent() bool {
	now := s.published.Load()
	return s.Config.IsFTP() && (len(now.Intents) > 0 || !s.c.isDurable(now.IntentsStoredAt))
}
