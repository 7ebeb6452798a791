package status

import (
	"net/netip"
	"slices"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/conn"
)

// connCounts holds the connection counts of a service, and the paths on which its legs are blocked.
type connCounts struct {
	HalfOpen    int `json:"half_open"`
	Established int `json:"established"` // open or closing
	Protected   int `json:"protected"`
	Unprotected int `json:"unprotected"` // includes closing connections only if their primary may still answer
	Unverified  int `json:"unverified"`  // of the unprotected ones
	Agreed      int `json:"agreed"`      // connections on which two servers sent equal bytes

	// WebSockets and event streams that have one leg, and answer a safe request or a write.
	ReadStreams  int `json:"streams"`
	WriteStreams int `json:"write_streams"`

	TwoLegs          int `json:"two_legs"` // established ones whose requests reach two servers
	ProtectedTwoLegs int `json:"protected_two_legs"`

	BlockedPaths []BlockedPath `json:"blocked_paths,omitempty"`
}

// BlockedPath records that a server which is up does not reply to the address of a shard.
type BlockedPath struct {
	Server string     `json:"server"` // SERVICE/SERVER
	Shard  netip.Addr `json:"shard"`
}

// unhindered is the optimistic report that is assumed for all connections of CountByClass. CountByClass aggregates connections
// without their IDs, so their sessions cannot be looked up. subtractSessions corrects the counts afterwards.
var unhindered = inventory.JoinReport{HasSession: true, IsFollowed: true}

// add counts n connections like c.
func (sum *connCounts) add(c inventory.Connection, n int) {
	if c.State == conn.StateOpening {
		sum.HalfOpen += n
		return
	}
	sum.Established += n
	withoutSession := c
	c.Joins = unhindered
	risk := c.Risk(inventory.AnyServer, toleratedByStatus...)
	if c.HasTwoLegs() {
		sum.TwoLegs += n
	}
	if c.HasAgreed {
		sum.Agreed += n
	}
	if risk.Kind.IsUnverified() {
		sum.Unverified += n
	}
	switch {
	case !risk.Exists() && c.HasTwoLegs():
		sum.Protected += n
		sum.ProtectedTwoLegs += n
	case !risk.Exists():
		sum.Protected += n
	case risk.Kind != inventory.Closing || withoutSession.Risk(c.Legs[c.Primary].Server, toleratedWhileClosing...).Exists():
		sum.Unprotected += n
	}
}

// subtractSessions corrects the counts of a service with one leg: a connection is unprotected if its session cannot resume, or is not
// tracked. Only the number of such sessions is known, so it assumes the worst case, in which all of them have one leg and were counted as
// protected.
func (sum *connCounts) subtractSessions(sessions join.Counters) {
	hindered := max(0, sum.Established-sessions.Sessions)
	for riskReason, n := range sessions.ConnsByStage {
		if inventory.HindersResume(riskReason) {
			hindered += n
		}
		if riskReason.Obstacle.IsReadStream() {
			sum.ReadStreams += n
		}
		if riskReason.Obstacle == session.EventStreamOfWrite {
			sum.WriteStreams += n
		}
	}
	sum.ReadStreams = min(sum.ReadStreams, sum.Established-sum.TwoLegs)
	sum.WriteStreams = min(sum.WriteStreams, sum.Established-sum.TwoLegs-sum.ReadStreams)
	hindered = min(hindered, sum.Protected-sum.ProtectedTwoLegs)
	sum.Protected -= hindered
	sum.Unprotected += hindered
}

// toleratedByStatus lists the risks that the status ignores when it counts unprotected connections. Disputed and Pending occur briefly for
// masked or late responses, so a service's verdict and its alert would flap with them; after lag.limit they become OtherServerLags.
// NotMovedYet is the normal state of a resumable connection, which moves only when its server fails.
var toleratedByStatus = []inventory.RiskKind{inventory.Disputed, inventory.Pending, inventory.NotMovedYet}

// toleratedWhileClosing lists the risks with which a closing connection is counted as neither protected nor unprotected. Other risks still
// matter, because a client may send its FIN right after its request, long before the response ends.
var toleratedWhileClosing = slices.Concat(toleratedByStatus, []inventory.RiskKind{inventory.Closing, inventory.OtherServerClosed})

// count counts the connections by the ID of their service.
func count(connections *inventory.Inventory, joins inventory.JoinReader) map[uint16]connCounts {
	all := map[uint16]connCounts{}
	connections.CountByClass(func(c conn.Conn, n int) {
		if s := connections.Service(c.Service); s != nil {
			sum := all[c.Service]
			sum.add(inventory.Connection{Conn: c, Service: s}, n)
			all[c.Service] = sum
		}
	})
	for _, s := range connections.Services {
		if s.Config.Legs == 1 {
			sum := all[s.ID]
			sessions, _ := joins.Counters(s.ID) // without a session there are none
			sum.subtractSessions(sessions)
			all[s.ID] = sum
		}
	}
	return all
}

// countJoins returns a service's join statistics, or nil if it has no session. The Failed map has an entry for every reason.
func countJoins(joins inventory.JoinReader, service uint16) *JoinCounts {
	counters, hasSession := joins.Counters(service)
	if !hasSession {
		return nil
	}
	counts := &JoinCounts{
		Joined: counters.Joined, Failed: map[string]uint64{}, Sessions: counters.Sessions, JournalBytes: counters.JournalBytes,
		Differences: counters.Differences,
	}
	for reason := range join.Reasons {
		counts.Failed[string(reason)] = counters.Failed[reason]
	}
	return counts
}
