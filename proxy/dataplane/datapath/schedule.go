package datapath

import (
	"cmp"
	"sync"
	"time"

	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/proxy/types/conn"
)

const (
	// keepAlives is the number of keep-alives that a client may leave unanswered.
	keepAlives = int(planeConstantC_KEEP_ALIVES)
	// maxKeepAliveInterval limits the time between keep-alives. The whole series takes about as long as the idle time before
	// it, but at most 10 minutes, as on Linux.
	maxKeepAliveInterval = 75 * time.Second

	// closingKeepAlive is the longest silence before the first keep-alive if mayHaveMissedFIN.
	closingKeepAlive = 5 * time.Second
	// orphanKeepAlive replaces closingKeepAlive for an orphan.
	orphanKeepAlive = 500 * time.Millisecond
	// crowdedKeepAlive is the longest silence of a client before keep-alives begin, while the table is crowded.
	crowdedKeepAlive = 30 * time.Second
	// The table becomes crowded when the free fraction of its slots falls below crowdedBelow and stays so until it exceeds uncrowdedAbove.
	crowdedBelow, uncrowdedAbove = 0.1, 0.2
)

// idleLimits are a Service's KeepAlive and IdleTimeout. 0 disables each.
type idleLimits struct{ keepAlive, timeout time.Duration }

// defaultLimits apply to connections whose service was removed. The value comes from RFC 1122, 4.2.3.6.
var defaultLimits = idleLimits{keepAlive: 2 * time.Hour}

// commandSchedule holds the next timed command of each established connection that this gateway serves. The index updates the schedule
// whenever it reads an entry, so they share a lock.
type commandSchedule struct {
	table      *connTable
	replicates bool // connections are replicated to other gateways

	mu       *sync.Mutex
	timers   slotTimerHeap
	limits   map[uint16]idleLimits // by service
	sparedAt map[uint32]int64      // by slot: when the idle timeout last spared a waiting client
	crowded  bool                  // few slots are free, so keep-alives begin early
}

func newCommandSchedule(t *connTable, replicates bool) *commandSchedule {
	s := &commandSchedule{table: t, replicates: replicates, mu: new(sync.Mutex), limits: map[uint16]idleLimits{}, sparedAt: map[uint32]int64{}}
	s.timers.init(len(t.entries))
	return s
}

// setLimits stores the services' idle limits. If any limit has changed, the timers of all connections are recomputed.
func (s *commandSchedule) setLimits(services []Service) {
	s.mu.Lock()
	defer s.mu.Unlock()
	changed := false
	for _, service := range services {
		limits := idleLimits{service.KeepAlive, service.IdleTimeout}
		prev, known := s.limits[service.ID]
		changed = changed || !known || prev != limits
		s.limits[service.ID] = limits
	}
	if changed {
		s.table.bitmaps.touchEstablished()
	}
}

// recordCrowding records whether slots or ports are running out. Keep-alives then start earlier, so a change reschedules all
// timers.
func (s *commandSchedule) recordCrowding(freePorts float64) {
	free := min(s.table.freeShare(), freePorts)
	s.mu.Lock()
	defer s.mu.Unlock()
	if crowded := free < crowdedBelow || s.crowded && free <= uncrowdedAbove; crowded != s.crowded {
		s.crowded = crowded
		s.table.bitmaps.touchEstablished()
	}
}

// configuredLimits returns the limits configured for a service.
func (s *commandSchedule) configuredLimits(service uint16) idleLimits {
	if limits, known := s.limits[service]; known {
		return limits
	}
	return defaultLimits
}

// limitsOf returns the limits that apply to a service's clients now.
func (s *commandSchedule) limitsOf(service uint16) idleLimits {
	limits := s.configuredLimits(service)
	if s.crowded {
		limits.keepAlive = min(limits.keepAlive, crowdedKeepAlive)
	}
	return limits
}

// setTimer schedules a connection's next timed command: a keep-alive, idle timeout, probe or replication. The caller holds mu.
func (s *commandSchedule) setTimer(slot uint32, e *tableEntry, now int64) {
	if !e.isEstablished() || !s.table.serves(e.Part()) {
		s.timers.stop(slot)
		delete(s.sparedAt, slot)
		return
	}
	probe := sooner(s.nextProbe(e, 0, now), s.nextProbe(e, 1, now))
	next := sooner(s.idleCommand(slot, e, now), sooner(probe, s.restingRecord(e, now)))
	if next.kind == conn.CommandNone {
		s.timers.stop(slot)
		return
	}
	s.timers.set(slotTimer{due: now + max(next.wait, 0).Milliseconds(), slot: slot, of: e.Generation, kind: next.kind})
}

// nextProbe plans the next probe of leg l.
func (s *commandSchedule) nextProbe(e *tableEntry, l int, now int64) delayedCommand {
	afterDoubt := s.table.doubtProbe(e, l, now)
	if !s.table.isCurrent(e) {
		return afterDoubt // the recovery probes the leg
	}
	interval := min(cmp.Or(s.configuredLimits(e.Service).keepAlive, probeIdleAfter), probeIdleAfter)
	return sooner(afterDoubt, e.idleProbe(l, interval, now))
}

// dueProbes returns a command for each leg of a connection whose probe is due.
func (s *commandSchedule) dueProbes(id conn.ID, now int64) (probes []relay.Command) {
	e := s.table.entries[id.Slot].read()
	for l := range e.Conn.Leg {
		if probe := s.nextProbe(&e, l, now); probe.kind != conn.CommandNone && probe.wait <= 0 {
			probes = append(probes, relay.Command{ID: id, Kind: probe.kind, Leg: l})
		}
	}
	return probes
}

// restsAfter is the idle time after which a connection is replicated again, so that the standbys learn how far its responses
// have been compared.
const restsAfter = 500 * time.Millisecond

// After outdatedAfter bytes, the sequence numbers that were first replicated are so old that a firewall may drop a probe that
// uses them. The core's NEAR exists for the same reason, but the two values need not be equal.
const outdatedAfter = 32 << 10

// restingRecord schedules the replication of an idle connection's current state. If the connection then stays idle, a
// takeover leaves none of its bytes uncompared, and probes the servers with current sequence numbers.
func (s *commandSchedule) restingRecord(e *tableEntry, now int64) delayedCommand {
	hasStandby := s.replicates && e.isReplicated() && s.table.isCurrent(e)
	if !hasStandby || e.HasRested != 0 {
		return delayedCommand{}
	}
	hasProof := e.HasLeg(0) && e.HasLeg(1)
	if !hasProof && max(e.ToClient, e.FromClient) < outdatedAfter {
		return delayedCommand{}
	}
	return delayedCommand{conn.CommandReplicate, restsAfter - conn.Elapsed(now, e.SeenAt)}
}

// idleCommand plans a connection's next keep-alive or its idle timeout, whichever comes first.
func (s *commandSchedule) idleCommand(slot uint32, e *tableEntry, now int64) delayedCommand {
	limits := s.limitsOf(e.Service)
	if e.isOrphan() {
		limits.keepAlive = orphanKeepAlive
	}
	if limits == (idleLimits{}) {
		return delayedCommand{}
	}
	client := &e.Conn.Client
	silent := conn.Elapsed(now, client.CheckedAt)
	withoutData := e.IdleTime(now)
	if at, wasSpared := s.sparedAt[slot]; wasSpared {
		withoutData = min(withoutData, conn.Elapsed(now, at))
	}
	if !s.table.isCurrent(e) {
		// Only the gateway that served the connection knows how long it has been idle.
		silent = 0
		withoutData = 0
	}
	kind, wait := conn.CommandKeepAlive, limits.keepAlive-silent
	switch {
	case int(client.KeepAlives) == keepAlives/2 && e.mayHaveMissedFIN(limits.keepAlive):
		// The series may have begun early. A client that is merely asleep, like a suspended laptop, still gets the service's full
		// keep-alive time.
	case client.KeepAlives > 0:
		wait = min(limits.keepAlive/time.Duration(keepAlives), maxKeepAliveInterval) - silent
	case e.mayHaveMissedFIN(closingKeepAlive):
		wait = min(wait, closingKeepAlive-silent)
	}
	if untilTimeout := limits.timeout - withoutData; limits.keepAlive == 0 || limits.timeout > 0 && untilTimeout < wait {
		kind = conn.CommandIdleTimeout
		wait = untilTimeout
	}
	return delayedCommand{kind, wait}
}

// mayHaveMissedFIN reports whether a connection may have finished without this gateway's knowledge, because one FIN or both went through
// the previous gateway just before its crash. The recovery's probes can then carry the last ACK. A later keep-alive, or the client's reply
// to it, triggers a RST. If no FIN was seen, the doubt ends once the client has been checked doubtLasts after the takeover.
func (e *tableEntry) mayHaveMissedFIN(doubtLasts time.Duration) bool {
	c := &e.Conn
	heardFor := conn.Elapsed(c.Client.CheckedAt, c.OpenedAt)
	isSilentSinceRecovery := c.Takeover == conn.TakeoverRecent && heardFor < doubtLasts
	return isSilentSinceRecovery || c.Takeover != conn.TakeoverNone && e.IsClosing()
}

func (s *commandSchedule) restartIdleTimeout(slot uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sparedAt[slot] = planeClock()
}

// expiredTimers removes the timers that are due and returns their commands. The next refresh rearms each slot's timer, even if the data
// plane ignores the command.
func (s *commandSchedule) expiredTimers() (out []relay.Command) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for now := planeClock(); len(out) < maxExpired; {
		due, ok := s.timers.popDue(now)
		if !ok {
			break
		}
		s.table.bitmaps.touch(due.slot)
		id := conn.ID{Slot: due.slot, Generation: due.of}
		if due.kind == conn.CommandProbeLeg {
			out = append(out, s.dueProbes(id, now)...)
		} else {
			out = append(out, relay.Command{ID: id, Kind: due.kind})
		}
	}
	return out
}

// maxExpired limits the keep-alives and probes of one round of Maintain, because thousands of clients may have fallen silent together.
const maxExpired = 2000
