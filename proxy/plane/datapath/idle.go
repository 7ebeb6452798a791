package datapath

import (
	"time"

	"sttcp/proxy/plane/datapath/relay"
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
	// crowdedKeepAlive is the longest silence of a client before keep-alives begin, while the table is crowded.
	crowdedKeepAlive = 30 * time.Second
	// The table becomes crowded when the free fraction of its slots falls below crowdedBelow, and stays so until it exceeds
	// roomyAbove.
	crowdedBelow, roomyAbove = 0.1, 0.2
)

// idleLimits are a Service's KeepAlive and IdleTimeout. 0 disables each.
type idleLimits struct{ keepAlive, timeout time.Duration }

// defaultLimits apply to connections whose service was removed. The time is that of RFC 1122, 4.2.3.6.
var defaultLimits = idleLimits{keepAlive: 2 * time.Hour}

// setLimits stores the services' idle limits. If any limit has changed, the timers of all connections are recomputed.
func (x *index) setLimits(services []Service) {
	x.mu.Lock()
	defer x.mu.Unlock()
	changed := false
	for _, s := range services {
		limits := idleLimits{s.KeepAlive, s.IdleTimeout}
		former, known := x.limits[s.ID]
		changed = changed || !known || former != limits
		x.limits[s.ID] = limits
	}
	if changed {
		x.table.marks.touchEstablished()
	}
}

// noteCrowding records whether slots or ports are running out. Keep-alives then start earlier, so a change reschedules all
// timers.
func (x *index) noteCrowding(freePorts float64) {
	free := min(x.table.freeShare(), freePorts)
	x.mu.Lock()
	defer x.mu.Unlock()
	if crowded := free < crowdedBelow || x.crowded && free <= roomyAbove; crowded != x.crowded {
		x.crowded = crowded
		x.table.marks.touchEstablished()
	}
}

// limitsOf returns the times that apply to a service now.
func (x *index) limitsOf(service uint16) idleLimits {
	limits, known := x.limits[service]
	if !known {
		limits = defaultLimits
	}
	if x.crowded {
		limits.keepAlive = min(limits.keepAlive, crowdedKeepAlive)
	}
	return limits
}

// setTimer schedules a connection's next timed command: a keep-alive, idle timeout, probe or replication. The caller has
// locked the index.
func (x *index) setTimer(slot uint32, e *planeEntry, now uint32) {
	if !e.isEstablished() || !x.table.serves(e.Part()) {
		x.timers.stop(slot)
		delete(x.sparedAt, slot)
		return
	}
	next := sooner(x.idleCommand(slot, e, now), sooner(x.table.nextProbe(e, now), x.restingRecord(e, now)))
	if next.kind == conn.CommandNone {
		x.timers.stop(slot)
		return
	}
	x.timers.set(timer{due: now + uint32(max(next.wait, 0).Milliseconds()), slot: slot, of: e.Generation, kind: next.kind})
}

// planned is a command that is due after a wait. The zero value is none.
type planned struct {
	kind conn.CommandKind
	wait time.Duration
}

func sooner(a, b planned) planned {
	if a.kind == conn.CommandNone || b.kind != conn.CommandNone && b.wait < a.wait {
		return b
	}
	return a
}

// restsAfter is the idle time after which a connection is replicated again, so that the standbys learn how far its responses
// have been compared.
const restsAfter = 500 * time.Millisecond

// After outdatedAfter bytes, the sequence numbers that were first replicated are so old that a firewall may drop a probe that
// uses them. The core's NEAR exists for the same reason, but the two values need not be equal.
const outdatedAfter = 32 << 10

// restingRecord schedules the replication of an idle connection's current state. If the connection then stays idle, a
// takeover leaves none of its bytes uncompared, and probes the servers with current sequence numbers.
func (x *index) restingRecord(e *planeEntry, now uint32) planned {
	hasStandby := x.replicates && e.isReplicated() && x.table.isCurrent(e)
	if !hasStandby || e.HasRested != 0 {
		return planned{}
	}
	hasProof := e.HasLeg(0) && e.HasLeg(1)
	if !hasProof && max(e.ToClient, e.FromClient) < outdatedAfter {
		return planned{}
	}
	return planned{conn.CommandReplicate, restsAfter - conn.Elapsed(now, e.SeenAt)}
}

// idleCommand plans a connection's next keep-alive or its idle timeout, whichever comes first.
func (x *index) idleCommand(slot uint32, e *planeEntry, now uint32) planned {
	limits := x.limitsOf(e.Service)
	if e.isOrphan() {
		limits.keepAlive = orphanKeepAlive
	}
	if limits == (idleLimits{}) {
		return planned{}
	}
	client := &e.Conn.Client
	silent := conn.Elapsed(now, client.CheckedAt)
	withoutData := min(conn.Elapsed(now, client.RequestAt), conn.Elapsed(now, e.Conn.Leg[e.Conn.Primary&1].DataAt))
	if at, wasSpared := x.sparedAt[slot]; wasSpared {
		withoutData = min(withoutData, conn.Elapsed(now, at))
	}
	if !x.table.isCurrent(e) {
		// Only the gateway that has served the connection knows how long it has been idle.
		silent = 0
		withoutData = 0
	}
	kind, wait := conn.CommandKeepAlive, limits.keepAlive-silent
	if client.KeepAlives > 0 {
		wait = min(limits.keepAlive/time.Duration(keepAlives), maxKeepAliveInterval) - silent
	} else if e.mayHaveMissedFIN() {
		wait = min(wait, closingKeepAlive-silent)
	}
	if untilTimeout := limits.timeout - withoutData; limits.keepAlive == 0 || limits.timeout > 0 && untilTimeout < wait {
		kind = conn.CommandIdleTimeout
		wait = untilTimeout
	}
	return planned{kind, wait}
}

// mayHaveMissedFIN reports whether a connection may have finished without this gateway's knowledge, because one FIN or both have
// passed the former gateway just before its crash. The recovery's probes can then carry the last ACK. A later keep-alive, or the
// client's reply to it, draws a RST.
func (e *planeEntry) mayHaveMissedFIN() bool {
	c := &e.Conn
	heardFor := time.Duration(c.Client.CheckedAt-c.OpenedAt) * time.Millisecond
	isSilentSinceRecovery := c.Takeover == conn.TakeoverRecent && heardFor < closingKeepAlive
	return isSilentSinceRecovery || c.Takeover != conn.TakeoverNone && e.IsClosing()
}

// Sessions knows the requests and responses of the connections whose service has a session.
type Sessions interface {
	MayAwaitResponse(id conn.ID, requestEnd uint32) bool
}

// runTimers sends the commands that are due. The idle timeout must not reset an HTTP client that waits for its response, because
// that client would send its request again, even a POST. It gets a keep-alive instead, so a vanished client still loses its slot.
func (d *Datapath) runTimers(sessions Sessions) error {
	due := d.index.expiredTimers()
	for i, command := range due {
		if command.Kind == conn.CommandIdleTimeout && d.mayAwaitHTTPResponse(command.ID, sessions) {
			due[i].Kind = conn.CommandKeepAlive
			d.index.restartIdleTimeout(command.ID.Slot)
		}
	}
	return d.relay.Send(due...)
}

// mayAwaitHTTPResponse reports whether an HTTP client waits for its server, or whether that is unknown.
func (d *Datapath) mayAwaitHTTPResponse(id conn.ID, sessions Sessions) bool {
	e := d.table.entries[id.Slot].read()
	service, client, sent := d.services.get(e.Service), &e.Conn.Client, &e.Conn.Sent
	hasAsked := e.EndOfRequests() != client.Iss+1 || client.AwaitsLeg != 0
	clientReads, serversRead := conn.Before(client.Acked, client.Edge), conn.Before(sent.Ack, sent.Edge)
	switch {
	case !service.IsHTTP, sent.Closed != 0:
		return false
	case !d.table.isCurrent(&e), e.Progress().IsUnsure:
		return true
	case !hasAsked, !clientReads:
		return false
	case client.Unanswered != 0 && !serversRead:
		return true
	case !service.HasSession:
		return client.Unanswered != 0
	}
	return sessions.MayAwaitResponse(id, e.EndOfRequests())
}

func (x *index) restartIdleTimeout(slot uint32) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.sparedAt[slot] = planeClock()
}

// expiredTimers removes the timers that are due, and returns their commands. The next refresh sets each slot's timer anew,
// also if the data plane ignores the command.
func (x *index) expiredTimers() (out []relay.Command) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for now := planeClock(); len(out) < maxExpired; {
		due, ok := x.timers.popDue(now)
		if !ok {
			break
		}
		x.table.marks.touch(due.slot)
		id := conn.ID{Slot: due.slot, Generation: due.of}
		if due.kind == conn.CommandProbeLeg {
			out = append(out, x.table.probesOf(id)...)
		} else {
			out = append(out, relay.Command{ID: id, Kind: due.kind})
		}
	}
	return out
}

// maxExpired limits the keep-alives of one round of Maintain, because thousands of clients may have fallen silent together.
const maxExpired = 2000
