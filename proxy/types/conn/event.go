package conn

import (
	"net/netip"
	"time"
)

// ID returns the connection that the event concerns.
func (event *RawEvent) ID() ID { return ID{event.Slot, event.Generation} }

// Payload returns the event's payload. rest is what follows the event's structs and may end with padding.
func (event *RawEvent) Payload(rest []byte) []byte { return rest[:min(len(rest), int(event.Len))] }

// PortCheck asks the daemon to check whether a server's port accepts connections.
type PortCheck struct {
	ID
	Service uint16
	Leg     int
	Server  uint16
	Addr    netip.AddrPort
}

// LegLost reports that a connection has lost its leg to one server. With a stateful service, the client must then wait until the daemon
// sets that server to ServerOut or sends CommandPortOpen, or until the server recovers. Until then, the data plane repeats the report.
type LegLost struct {
	ID
	Service   uint16
	Leg       int
	Server    uint16
	Why       LostReason
	Age       time.Duration // time since the client's SYN
	Differs   bool          // the servers' responses have differed
	HasAgreed bool          // see Conn
	// IsAmbiguous is true if the client has sent segments that the two servers may have treated differently.
	IsAmbiguous bool
	// AwaitsACK is true if the gateway has not acknowledged all of the server's bytes, for example because its store had no room for them.
	AwaitsACK bool
}

// SuggestsHang reports whether the server has not responded within lagLimit, and a hang is the only explanation.
func (l LegLost) SuggestsHang(lagLimit time.Duration) bool {
	hasLagged := l.Why == LostLags && l.Age >= lagLimit
	hasOtherCause := l.Differs || l.IsAmbiguous || l.AwaitsACK
	return hasLagged && !hasOtherCause
}

// Lost decodes an event of the kind EventLost. e is the entry of its connection.
func (event *RawEvent) Lost(e *RawEntry) LegLost {
	return LegLost{
		ID:          event.ID(),
		Service:     event.Service,
		Leg:         int(event.Leg),
		Server:      e.Server[event.Leg],
		Why:         LostReason(event.Why),
		Age:         Elapsed(e.SeenAt, e.OpenedAt),
		Differs:     e.Differs(),
		HasAgreed:   e.HasAgreed(),
		IsAmbiguous: e.Conn.Client.IsAmbiguous != 0,
		AwaitsACK:   Before(e.Conn.Leg[event.Leg&1].Acked, e.Conn.Leg[event.Leg&1].SndNxt),
	}
}

// Failover reports that a connection has switched to another server, after the comparison of the responses has allowed it.
type Failover struct {
	Service  uint16
	From, To uint16 // IDs of servers
}

// FinalState is the final state of a closed connection.
type FinalState struct {
	Conn
	End    EndReason
	At     time.Time
	Detail string // from a worker, for the log; without secrets or payload

	PrevLegs          []Leg // earlier legs that are no longer in Legs, oldest first
	ServerClosedFirst bool  // the client received a FIN before it sent its own, even if a reset followed
}

// lostNames contains the log names of the reasons why a connection has lost a leg.
var lostNames = map[LostReason]string{
	LostSilent: "silent", LostLags: "lags", LostRefused: "refused", LostEnded: "ended",
	LostReset: "reset", LostMissed: "missed", LostDiffers: "differs", LostManual: "manual", LostDrained: "drained",
}

// String returns the reason's name in the log.
func (r LostReason) String() string { return lostNames[r] }
