package inventory

import (
	"cmp"
	"os"
	"slices"
	"strings"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/conn"
)

// This file answers one question for the status and for all commands: would a connection survive the loss of a server now?

// RiskKind is a reason why a connection may not survive the loss of a server. docs/TROUBLESHOOTING.md explains them.
type RiskKind string

// The kinds of risk. "The other server" is the one that would have to continue the connection.
const (
	NoRisk RiskKind = ""

	Closing            RiskKind = "closing"
	OneLeg             RiskKind = "one_leg"
	NoBackup           RiskKind = "no_backup"
	LegLost            RiskKind = "leg_lost"
	OtherServerNotUp   RiskKind = "server_not_up"
	OtherServerClosed  RiskKind = "server_closed"
	OtherServerSilent  RiskKind = "server_silent"
	OtherServerLags    RiskKind = "server_lags"
	Differs            RiskKind = "differs"
	Uncompared         RiskKind = "uncompared"
	Unheard            RiskKind = "unheard"
	ServiceRemoved     RiskKind = "service_removed"
	ServiceUnprotected RiskKind = "service_unprotected"
	ServiceUnverified  RiskKind = "service_unverified"

	// The subkinds of Uncompared. Different commands tolerate different subkinds, but operators see a single risk; see WithoutDetail.
	Disputed    = Uncompared + "/disputed"
	Unconfirmed = Uncompared + "/unconfirmed"
	Pending     = Uncompared + "/pending"

	// The kinds of risk for a one-leg connection that can resume on another server.
	NeedsTwoLegs  RiskKind = "needs_two_legs"
	NoOtherServer RiskKind = "no_other_server"
	NotFollowed   RiskKind = "not_followed"
	UnsafeRequest RiskKind = "unsafe_request"
	Obstacle      RiskKind = "obstacle"
	NotRepeatable RiskKind = "not_repeatable"
	MoveFailed    RiskKind = "move_failed"
	NotMovedYet   RiskKind = "not_moved_yet"
)

// riskTexts contains the sentence and the remedy for each kind of risk. Risk.expand explains the variables.
var riskTexts = map[RiskKind]struct{ sentence, remedy string }{
	Closing:            {"it is being closed", "try a new connection"},
	OneLeg:             {"it has only one server", "nothing is wrong: the service has legs: 1"},
	NoBackup:           {"it has only one server", "$help"},
	LegLost:            {"it continues without $other$lost", "$help"},
	OtherServerNotUp:   {"$other is $state", "$help"},
	OtherServerClosed:  {"$other has closed it", "$help"},
	OtherServerSilent:  {"$other does not answer its probes", "look for a firewall between the gateway and $other, and set keepalive below its idle timeout"},
	OtherServerLags:    {"$other lags by more than lag.limit", "find out why $other is slower, or raise lag.limit"},
	Differs:            {"the servers' responses differ", "`sttcp compare $service` shows the difference"},
	Disputed:           {"the masks have not been applied to its last response yet", "wait a moment"},
	Uncompared:         {"a response was not compared during a restart or takeover of the gateway", "try a new connection"},
	Unconfirmed:        {"no response from $other has been compared since a takeover or a join", "wait for its next response"},
	Pending:            {"its last response has not been compared with $other's yet", "wait a moment"},
	Unheard:            {"$other has not answered a probe since it may have been restarted", "wait a moment"},
	ServiceRemoved:     {"its service was removed from the configuration", "wait until it ends, or use `sttcp connections kill`"},
	ServiceUnprotected: {"$reason", "$help"},
	ServiceUnverified:  {"$reason", "$help"},

	NeedsTwoLegs:  {"$obstacle, so it needs legs: 2, which helps " + twoLegsCondition, TwoLegsRemedy},
	NoOtherServer: {"no other server is up", "$help"},
	NotFollowed:   {"the gateway does not follow its stream", "try a new connection"},
	UnsafeRequest: {"an unsafe request is in flight, which no other server may repeat", "wait for its response"},
	Obstacle:      {"$obstacle", "try a new connection"},
	NotRepeatable: {"a request is in flight that no other server can repeat", "wait for its response"},
	MoveFailed:    {"another server could not continue it: $failure", "see sttcp events"},
	NotMovedYet:   {"it has not moved to another server yet", "`sttcp server drain` moves it"},
}

// Risk is a reason why a connection may not survive the loss of a server. The zero value means that no risk is known.
type Risk struct {
	Kind       RiskKind
	service    *state.Service
	other      conn.Leg // the leg that would have to continue the connection, if there is one
	riskReason join.RiskReason
}

// AnyServer stands for the loss of either server of a connection.
const AnyServer = datapath.NoServer

// Risk returns the first reason why the connection might not survive if the server with the ID `without` failed now. It skips
// the tolerated kinds.
func (c Connection) Risk(without uint16, tolerated ...RiskKind) Risk {
	if c.Service == state.Removed {
		return Risk{Kind: ServiceRemoved, service: c.Service}
	}
	if !c.HasPrimary() {
		return Risk{Kind: NoBackup, service: c.Service}
	}
	for _, lost := range c.legsAt(without) {
		risk := Risk{service: c.Service, riskReason: c.Joins.Standing()}
		if len(c.Legs) == 2 {
			risk.other = c.Legs[1-lost]
		}
		risk.Kind = firstOf(c.conditions(lost, risk.other), tolerated)
		if risk.Exists() {
			return risk
		}
	}
	return Risk{}
}

// legsAt returns the indexes of the legs that a connection would lose with a server, the primary first.
func (c Connection) legsAt(server uint16) []int {
	legs := []int{c.Primary, 1 - c.Primary}[:len(c.Legs)]
	if server == AnyServer {
		return legs
	}
	return slices.DeleteFunc(legs, func(i int) bool {
		return c.State == conn.StateOpening || c.Legs[i].Server != server || !c.Legs[i].IsOpen()
	})
}

// riskCondition records whether a connection has a kind of risk.
type riskCondition struct {
	kind  RiskKind
	holds bool
}

// firstOf returns the kind of the first condition that holds and is not tolerated.
func firstOf(conditions []riskCondition, tolerated []RiskKind) RiskKind {
	for _, each := range conditions {
		if each.holds && !slices.Contains(tolerated, each.kind) {
			return each.kind
		}
	}
	return NoRisk
}

// conditions lists the risks to check if the connection loses the leg with the index `lost`, the most informative first.
func (c Connection) conditions(lost int, other conn.Leg) []riskCondition {
	if c.Service.Config.Legs == 1 && !c.HasTwoLegs() { // after a reload to legs: 1, it may still have two
		return c.oneLegConditions()
	}
	return c.backupConditions(lost == c.Primary, other)
}

// oneLegConditions lists the risks that can keep a connection with one leg from moving to another server.
func (c Connection) oneLegConditions() []riskCondition {
	ofConnection := []riskCondition{
		{Closing, c.State != conn.StateOpen},
		{NeedsTwoLegs, c.Joins.Obstacle.IsReadStream()},
		{OneLeg, !c.Service.Resumes()},
		{NoOtherServer, !c.hasSpareServer()},
		{NotFollowed, !c.Joins.IsFollowed},
	}
	return slices.Concat(ofConnection, sessionConditions(c.Joins.Standing()), []riskCondition{{NotMovedYet, true}})
}

// sessionConditions returns the conditions of a session that prevent a resume on another server.
func sessionConditions(riskReason join.RiskReason) []riskCondition {
	concernsOneResponse := slices.Contains([]join.FailureReason{join.Interrupted, join.NoBoundary, join.ResponseDiffers, join.TooSlow}, riskReason.Failure)
	return []riskCondition{
		{UnsafeRequest, riskReason.Obstacle == session.UnsafeRequest},
		{Obstacle, riskReason.Obstacle != ""},
		{NotRepeatable, riskReason.IsBound},
		{MoveFailed, riskReason.Failure != "" && !concernsOneResponse},
	}
}

// HindersResume reports whether a session's state prevents a resume on another server.
func HindersResume(riskReason join.RiskReason) bool {
	return firstOf(sessionConditions(riskReason), nil) != NoRisk
}

// twoLegsCondition is when two legs keep a stream alive without harm.
const twoLegsCondition = "only if both servers send the same bytes, and both may execute every request"

// TwoLegsRemedy is the remedy for NeedsTwoLegs.
const TwoLegsRemedy = "use a service with legs: 2, but " + twoLegsCondition

// hasSpareServer reports whether another server could take the connection if its own server failed. A detached connection has
// no server yet, so it needs two usable servers: one for its next request, and one spare.
func (c Connection) hasSpareServer() bool {
	var usable []uint16
	for i, server := range c.Service.Servers {
		if server.Weight > 0 && c.Service.States[i].State == servers.Up {
			usable = append(usable, server.ID)
		}
	}
	if c.IsDetached || slices.Contains(usable, c.Legs[c.Primary].Server) {
		return len(usable) > 1
	}
	return len(usable) > 0
}

// backupConditions lists the risks that can keep the remaining leg from continuing a connection.
func (c Connection) backupConditions(losesPrimary bool, other conn.Leg) []riskCondition {
	s := c.Service
	lag := other.Lag
	if losesPrimary {
		lag = max(lag, c.Unproven)
	}
	return []riskCondition{
		{Closing, c.State != conn.StateOpen},
		{Uncompared, losesPrimary && c.Uncompared},
		{Differs, losesPrimary && c.Differs && !c.Disputed},
		{NoBackup, len(c.Legs) == 1},
		{LegLost, !other.Up},
		{ServiceUnprotected, s.Config.Stateful && !s.Redundancy.Protected && !s.Redundancy.Unverified},
		{OtherServerNotUp, s.Server(other.Server).State != servers.Up},
		{OtherServerClosed, other.Ended},
		{OtherServerSilent, other.IsSilent},
		{Unconfirmed, losesPrimary && c.Unconfirmed},
		{OtherServerLags, lag > s.Config.Lag.Limit},
		{Unheard, other.IsSuspect},
		{ServiceUnverified, s.Redundancy.Unverified},
		{Disputed, losesPrimary && c.Differs && c.IsGateOpen},
		{Pending, losesPrimary && (c.IsExposed || c.Differs)},
	}
}

// Exists reports whether there is a risk.
func (r Risk) Exists() bool { return r.Kind != NoRisk }

// WithoutDetail returns the kind that operators see. The risk's sentence includes the detail.
func (k RiskKind) WithoutDetail() RiskKind {
	general, _, _ := strings.Cut(string(k), "/")
	return RiskKind(general)
}

// IsUnverified reports whether this risk is only a lack of evidence, as opposed to a known problem.
func (k RiskKind) IsUnverified() bool {
	return slices.Contains([]RiskKind{Unconfirmed, Unheard, ServiceUnverified}, k)
}

// ExplainsJoins reports whether the sentence of this kind of risk also explains why the connection gets no new leg.
func (k RiskKind) ExplainsJoins() bool {
	return slices.Contains([]RiskKind{NeedsTwoLegs, NoOtherServer, NotFollowed, UnsafeRequest, Obstacle, NotRepeatable, MoveFailed}, k)
}

// Sentence describes the risk for operators. It is "" if there is none.
func (r Risk) Sentence() string { return os.Expand(riskTexts[r.Kind].sentence, r.expand) }

// Remedy returns what an operator can do about the risk.
func (r Risk) Remedy() string { return os.Expand(riskTexts[r.Kind].remedy, r.expand) }

// expand returns the value of a variable in riskTexts.
func (r Risk) expand(variable string) string {
	s := r.service
	switch variable {
	case "service":
		return s.Name
	case "reason": // why the service is not protected
		return s.Redundancy.Reason
	case "help":
		return cmp.Or(s.Redundancy.Help, "try a new connection")
	case "other":
		return s.ServerOf(r.other)
	case "state":
		other := s.Server(r.other.Server)
		return string(other.State) + ": " + other.Reason
	case "obstacle":
		return string(r.riskReason.Obstacle)
	case "failure":
		return join.Reasons[r.riskReason.Failure]
	case "lost":
		if r.other.Lost != 0 {
			return " (" + r.other.Lost.String() + ")"
		}
	}
	return ""
}
