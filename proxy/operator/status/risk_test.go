package status

import (
	"net/netip"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// resuming is a service with one leg and resume, and its only connection, which is at the server with the ID 1.
type resuming struct {
	service    state.Service
	connection conn.Conn
	report     join.Report
	isFollowed bool
}

func newResuming() *resuming {
	up := state.Server{State: servers.Up}
	server := configs.Server{Weight: 1}
	config := &configs.Service{
		Legs: 1, Session: configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingHTTP, OnFailure: configs.FailureMove},
	}
	return &resuming{
		service: state.Service{
			Service: &catalog.Service{
				Config: config, Session: session.NewConfig(config), VIP: &configs.VirtualIP{},
				Servers: []catalog.Server{{Server: server, ID: 1}, {Server: server, ID: 2}},
			},
			Redundancy: servers.Redundancy{Protected: true}, States: []state.Server{up, up},
		},
		connection: conn.Conn{State: conn.StateOpen, Legs: []conn.Leg{{Server: 1, Up: true}}},
		isFollowed: true,
	}
}

func (r *resuming) Report(conn.ID) (join.Report, bool) { return r.report, r.isFollowed }

func (r *resuming) Counters(uint16) (join.Counters, bool) {
	if !r.isFollowed {
		return join.Counters{}, true
	}
	return join.Counters{Sessions: 1, ConnsByStage: map[join.RiskReason]int{r.report.Standing(): 1}}, true
}

func (r *resuming) IsSilent(netip.AddrPort, uint16) bool { return false }

func (r *resuming) CountByClass(yield func(conn.Conn, int)) { yield(r.connection, 1) }

func (r *resuming) Connections(yield func(conn.Conn) bool) error {
	yield(r.connection)
	return nil
}

func (r *resuming) SendCommand(conn.ID, conn.Command) error { return nil }

func (r *resuming) inventory() *inventory.Inventory {
	return inventory.ConnSources{Table: r, Joins: r}.InTable([]*state.Service{&r.service})
}

func (r *resuming) surveyed() (only inventory.Connection) {
	_ = r.inventory().Each(func(c inventory.Connection) { only = c }) // Connections has no error
	return only
}

func (r *resuming) hasFindingAboutStreams() bool {
	_, has := streamsWithOneLeg(&r.service, count(r.inventory(), r)[0])
	return has
}

// TestRiskWithResume checks that the list of connections, the service's count and the findings agree about a connection
// with one leg, and that a drain never counts it as safe while it has its leg.
func TestRiskWithResume(t *testing.T) {
	safeRequest := join.Report{Position: session.AwaitsResponse, Resumable: true}
	for _, tc := range []struct {
		change  func(*resuming)
		risk    inventory.RiskKind
		resumes string
	}{
		{func(*resuming) {}, inventory.NoRisk, "between requests"},
		{func(r *resuming) { r.report = safeRequest }, inventory.NoRisk, "safe request"},
		{func(r *resuming) { // it has moved before
			r.connection.Legs = append(r.connection.Legs, conn.Leg{Server: 2})
		}, inventory.NoRisk, "between requests"},
		{func(r *resuming) { r.report.Obstacle = session.UnsafeRequest }, inventory.UnsafeRequest, ""},
		{func(r *resuming) { r.report.Obstacle = session.Upgraded }, inventory.NeedsTwoLegs, ""},
		{func(r *resuming) { r.report.Obstacle = session.EventStream }, inventory.NeedsTwoLegs, ""},
		{func(r *resuming) { r.report.Obstacle = session.EventStreamOfWrite }, inventory.Obstacle, ""},
		{func(r *resuming) { r.report.Obstacle = session.OtherProtocol }, inventory.Obstacle, ""},
		{func(r *resuming) { r.report.Obstacle = "it has carried urgent data" }, inventory.Obstacle, ""},
		{func(r *resuming) { r.report.Position = session.NeedsClient }, inventory.NotRepeatable, ""},
		{func(r *resuming) { r.report.Failure = join.OptionsDiffer }, inventory.MoveFailed, ""},
		{func(r *resuming) { r.report.Failure = join.Interrupted }, inventory.NoRisk, "between requests"},
		{func(r *resuming) { r.isFollowed = false }, inventory.NotFollowed, ""},
		{func(r *resuming) { r.service.Session, r.service.Config.Session = nil, configs.Session{} }, inventory.OneLeg, ""},
		{func(r *resuming) { r.service.States[1].State = servers.Drained }, inventory.NoOtherServer, ""},
		{func(r *resuming) { r.service.Servers[1].Weight = 0 }, inventory.NoOtherServer, ""},
		{func(r *resuming) { r.connection.State = conn.StateClosing }, inventory.Closing, ""},
	} {
		r := newResuming()
		tc.change(r)
		listed := describe(r.surveyed())
		if listed.Risk != tc.risk || listed.Resumes != tc.resumes || listed.Protected != (listed.Unprotected == "") {
			t.Errorf("%+v, want the risk %q and %q", listed, tc.risk, tc.resumes)
		}
		if n := count(r.inventory(), r)[0]; (n.Protected == 1) != listed.Protected || n.Protected+n.Unprotected != 1 {
			t.Errorf("risk %q: the service counts %+v", tc.risk, n)
		}
		if r.hasFindingAboutStreams() != (tc.risk == inventory.NeedsTwoLegs) {
			t.Errorf("risk %q: the finding about streams is wrong", tc.risk)
		}
		if !r.surveyed().Risk(1, inventory.Closing).Exists() {
			t.Errorf("risk %q: its server may stop, although it still has its leg", tc.risk)
		}
	}
}

// TestOlderConnectionHasTwoLegs checks that a WebSocket which has kept two legs through a reload is judged by its backup.
func TestOlderConnectionHasTwoLegs(t *testing.T) {
	r := newResuming()
	r.report.Obstacle = session.Upgraded
	r.connection.Legs = append(r.connection.Legs, conn.Leg{Server: 2, Up: true})
	if listed := describe(r.surveyed()); !listed.Protected || listed.Resumes != "" {
		t.Errorf("%+v, want that its backup protects it", listed)
	}
	n := count(r.inventory(), r)[0]
	if n.Protected != 1 || r.hasFindingAboutStreams() {
		t.Errorf("the service counts %+v", n)
	}
	if reason := protectionOf(&r.service, n).Reason; !strings.Contains(reason, "1 older connections still have two legs") {
		t.Errorf("the protection hides it: %s", reason)
	}
	r.connection.Differs = true
	if listed := describe(r.surveyed()); listed.Risk != inventory.Differs {
		t.Errorf("%+v, want the risk %q", listed, inventory.Differs)
	}
}

func TestAcknowledgedStreams(t *testing.T) {
	r := newResuming()
	r.report.Obstacle = session.Upgraded
	r.service.Config.Acknowledge = []configs.WarningName{configs.NoteNeedsTwoLegs}
	if r.hasFindingAboutStreams() {
		t.Error("the finding is still there")
	}
	if listed := describe(r.surveyed()); listed.Risk != inventory.NeedsTwoLegs {
		t.Errorf("%+v, want the risk %q", listed, inventory.NeedsTwoLegs)
	}
}

func TestFTPNeedsNoSessionToJoin(t *testing.T) {
	r := newResuming()
	r.service.Config = &configs.Service{Protocol: configs.ProtocolFTP, Legs: 2}
	if got := describe(r.surveyed()); got.CannotJoin != "" || got.AwaitsJoin != "" {
		t.Errorf("the status has an obstacle to a join: %+v", got)
	}
}
