package status

import (
	"cmp"
	"os"
	"slices"

	"sttcp/proxy/datapath"
	"sttcp/proxy/servers"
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
	OtherServerLags    RiskKind = "server_lags"
	Differs            RiskKind = "differs"
	Disputed           RiskKind = "disputed"
	Uncompared         RiskKind = "uncompared"
	Unconfirmed        RiskKind = "unconfirmed"
	DigestsRestarted   RiskKind = "digests_restarted"
	ServiceUnprotected RiskKind = "service_unprotected"
	ServiceUnverified  RiskKind = "service_unverified"
)

// riskTexts contains the sentence and the remedy for each kind of risk. Risk.expand explains the variables.
var riskTexts = map[RiskKind]struct{ sentence, remedy string }{
	Closing:           {"it is being closed", "try a new connection"},
	OneLeg:            {"it has only one server", "nothing is wrong: the service has legs: 1"},
	NoBackup:          {"it has only one server", "$help"},
	LegLost:           {"it continues without $other$lost", "$help"},
	OtherServerNotUp:  {"$other is $state", "$help"},
	OtherServerClosed: {"$other has closed it", "$help"},
	OtherServerLags:   {"$other lags for longer than lag.limit", "find out why $other is slower, or raise lag.limit"},
	Differs:           {"the servers' answers differ", "`sttcp compare $service` shows the difference, and what covers it"},
	Disputed:          {"the masks have not been applied to its last response yet", "wait a moment"},
	Uncompared:        {"an answer was not compared during a restart or takeover of the gateway", "try a new connection"},
	Unconfirmed:       {"no response of $other has been compared since a takeover or a join", "wait for its next response"},
	DigestsRestarted: {
		"its bytes in flight at a takeover were not compared, so the client could get a mixture of two answers", "try a new connection",
	},
	ServiceUnprotected: {"$reason", "$help"},
	ServiceUnverified:  {"$reason", "$help"},
}

// Risk is why a connection may not survive the loss of a server. The zero value means that nothing speaks against it.
type Risk struct {
	Kind    RiskKind
	service *ServiceState
	other   datapath.Leg // the leg that would have to continue the connection, if there is one
}

// AnyServer stands for the loss of either server of a connection.
const AnyServer = datapath.NoServer

// Risk returns the first risk that a connection would run if the server with an ID were lost now. It passes over the
// kinds that the caller tolerates.
func (s *ServiceState) Risk(c datapath.Connection, without uint16, tolerated ...RiskKind) Risk {
	if len(c.Legs) == 0 { // another gateway's record can describe such a connection
		return Risk{Kind: NoBackup, service: s}
	}
	for _, lost := range legsAt(c, without) {
		risk := Risk{service: s}
		if len(c.Legs) == 2 {
			risk.other = c.Legs[1-lost]
		}
		for _, each := range s.conditions(c, lost == c.Primary, risk.other) {
			if each.holds && !slices.Contains(tolerated, each.kind) {
				risk.Kind = each.kind
				return risk
			}
		}
	}
	return Risk{}
}

// legsAt returns the indexes of the legs that a connection would lose with a server, the primary first.
func legsAt(c datapath.Connection, server uint16) []int {
	legs := []int{c.Primary, 1 - c.Primary}[:len(c.Legs)]
	if server == AnyServer {
		return legs
	}
	return slices.DeleteFunc(legs, func(i int) bool {
		return c.State == datapath.StateOpening || c.Legs[i].Server != server || !c.Legs[i].IsOpen()
	})
}

// condition says whether a connection runs a kind of risk.
type condition struct {
	kind  RiskKind
	holds bool
}

// conditions returns all that can keep the other leg from continuing a connection, the most telling first.
func (s *ServiceState) conditions(c datapath.Connection, losesPrimary bool, other datapath.Leg) []condition {
	isClosing := c.State != datapath.StateOpen
	if s.Config.Legs == 1 && (s.Config.HasSession() || !other.Up) { // with a session, a second leg is only on its way
		return []condition{{Closing, isClosing}, {OneLeg, true}}
	}
	lag := other.Lag
	if losesPrimary {
		lag = max(lag, c.Unproven)
	}
	isUnequal := losesPrimary && c.Differs && !c.Disputed
	return []condition{
		{Closing, isClosing},
		{Uncompared, isUnequal && c.Uncompared},
		{Differs, isUnequal},
		{NoBackup, len(c.Legs) == 1},
		{LegLost, !other.Up},
		{ServiceUnprotected, s.Config.Stateful && !s.Protection.Protected && !s.Protection.Unverified},
		{OtherServerNotUp, s.stateOf(other).State != servers.Up},
		{OtherServerClosed, other.Ended},
		{Unconfirmed, losesPrimary && c.Unconfirmed},
		{OtherServerLags, lag > s.Config.Lag.Limit},
		{ServiceUnverified, s.Protection.Unverified},
		{Disputed, losesPrimary && c.Differs},
		{DigestsRestarted, losesPrimary && c.Restarted},
	}
}

// stateOf returns the state of a leg's server. One that a reload has removed counts as drained.
func (s *ServiceState) stateOf(leg datapath.Leg) servers.Status {
	if server := s.Find(leg.Server); server >= 0 {
		return s.States[server].Status
	}
	return servers.Status{State: servers.Drained, Reason: "it is no longer in the configuration"}
}

// Exists reports whether there is a risk.
func (r Risk) Exists() bool { return r.Kind != NoRisk }

// Sentence describes the risk for operators. It is "" if there is none.
func (r Risk) Sentence() string { return os.Expand(riskTexts[r.Kind].sentence, r.expand) }

// Remedy says what an operator can do about the risk.
func (r Risk) Remedy() string { return os.Expand(riskTexts[r.Kind].remedy, r.expand) }

// expand returns the value of a variable in riskTexts.
func (r Risk) expand(variable string) string {
	s := r.service
	switch variable {
	case "service":
		return s.Name
	case "reason": // why the service is not protected
		return s.Protection.Reason
	case "help":
		return cmp.Or(s.Protection.Help, "try a new connection")
	case "other":
		return s.ServerOf(r.other)
	case "state":
		state := s.stateOf(r.other)
		return string(state.State) + ": " + state.Reason
	case "lost":
		if r.other.Lost != 0 {
			return " (" + lostNames[r.other.Lost] + ")"
		}
	}
	return ""
}

// toleratedByStatus are the risks with which a connection counts as protected. Each masked response is disputed for a
// moment. And a connection does survive although its digests have restarted: that is the exception to P3 in docs/FAILURES.md.
var toleratedByStatus = []RiskKind{Disputed, DigestsRestarted}
