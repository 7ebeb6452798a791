package status

import (
	"slices"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/join"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers"
)

// resuming is a service with one leg and resume, and its only connection, which is at the server with the ID 1.
type resuming struct {
	service    ServiceState
	connection conn.Conn
	report     join.Report
	isFollowed bool
}

func newResuming() *resuming {
	up := ServerState{Status: servers.Status{State: servers.Up}}
	server := configs.Server{Weight: 1}
	return &resuming{
		service: ServiceState{
			Service: &catalog.Service{
				Config: &configs.Service{Legs: 1, Session: configs.Session{Replay: configs.ReplayNothing}}, VIP: &configs.VirtualIP{},
				Servers: []catalog.Server{{Server: server, ID: 1}, {Server: server, ID: 2}},
			},
			Resumes: true, Protection: servers.Protection{Protected: true}, States: []ServerState{up, up},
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
	return join.Counters{Sessions: 1, Standings: map[join.Standing]int{r.report.Standing(): 1}}, true
}

func (r *resuming) census(yield func(conn.Conn, int)) { yield(r.connection, 1) }

func (r *resuming) hasFindingAboutStreams() bool {
	return slices.ContainsFunc(Snapshot{r.service}.Findings(r.census, nil, r), func(f Finding) bool { return f.Kind == StreamsWithOneLeg })
}

// TestRiskWithResume checks that the list of connections, the service's count and the findings agree about a connection
// with one leg, and that a drain never counts it as safe while it has its leg.
func TestRiskWithResume(t *testing.T) {
	safeRequest := join.Report{Position: session.AwaitsAnswer, Resumable: true}
	for _, tc := range []struct {
		change  func(*resuming)
		risk    RiskKind
		resumes string
	}{
		{func(*resuming) {}, NoRisk, "between requests"},
		{func(r *resuming) { r.report = safeRequest }, NoRisk, "safe request"},
		{func(r *resuming) { // it has moved before
			r.connection.Legs = append(r.connection.Legs, conn.Leg{Server: 2})
		}, NoRisk, "between requests"},
		{func(r *resuming) { r.report.Obstacle = session.UnsafeRequest }, UnsafeRequest, ""},
		{func(r *resuming) { r.report.Obstacle = session.Upgraded }, NeedsTwoLegs, ""},
		{func(r *resuming) { r.report.Obstacle = session.EventStream }, NeedsTwoLegs, ""},
		{func(r *resuming) { r.report.Obstacle = "it has carried urgent data" }, Obstacle, ""},
		{func(r *resuming) { r.report.Position = session.NeedsClient }, NotRepeatable, ""},
		{func(r *resuming) { r.report.Failure = join.OptionsDiffer }, MoveFailed, ""},
		{func(r *resuming) { r.report.Failure = join.Interrupted }, NoRisk, "between requests"},
		{func(r *resuming) { r.isFollowed = false }, NotFollowed, ""},
		{func(r *resuming) { r.service.Resumes = false }, OneLeg, ""},
		{func(r *resuming) { r.service.States[1].State = servers.Drained }, NoOtherServer, ""},
		{func(r *resuming) { r.service.Servers[1].Weight = 0 }, NoOtherServer, ""},
		{func(r *resuming) { r.connection.State = conn.StateClosing }, Closing, ""},
	} {
		r := newResuming()
		tc.change(r)
		snapshot := Snapshot{r.service}
		listed, _ := snapshot.Describer(r)(r.connection)
		if listed.Risk != tc.risk || listed.Resumes != tc.resumes || listed.Protected != (listed.Unprotected == "") {
			t.Errorf("%+v, want the risk %q and %q", listed, tc.risk, tc.resumes)
		}
		if n := snapshot.count(r.census, r)[0]; (n.protected == 1) != listed.Protected || n.protected+n.unprotected != 1 {
			t.Errorf("risk %q: the service counts %+v", tc.risk, n)
		}
		if r.hasFindingAboutStreams() != (tc.risk == NeedsTwoLegs) {
			t.Errorf("risk %q: the finding about streams is wrong", tc.risk)
		}
		if !r.service.Risk(r.connection, ReportOf(r, r.service.Service, r.connection), 1, Closing).Exists() {
			t.Errorf("risk %q: its server may stop, although it still has its leg", tc.risk)
		}
	}
}

// TestOlderConnectionHasTwoLegs checks that a WebSocket which has kept two legs through a reload is judged by its backup.
func TestOlderConnectionHasTwoLegs(t *testing.T) {
	r := newResuming()
	r.report.Obstacle = session.Upgraded
	r.connection.Legs = append(r.connection.Legs, conn.Leg{Server: 2, Up: true})
	snapshot := Snapshot{r.service}
	if listed, _ := snapshot.Describer(r)(r.connection); !listed.Protected || listed.Resumes != "" {
		t.Errorf("%+v, want that its backup protects it", listed)
	}
	n := snapshot.count(r.census, r)[0]
	if n.protected != 1 || r.hasFindingAboutStreams() {
		t.Errorf("the service counts %+v", n)
	}
	if reason := r.service.prognosis(n).Reason; !strings.Contains(reason, "1 older connections still have two legs") {
		t.Errorf("the prognosis hides it: %s", reason)
	}
	r.connection.Differs = true
	if listed, _ := snapshot.Describer(r)(r.connection); listed.Risk != Differs {
		t.Errorf("%+v, want the risk %q", listed, Differs)
	}
}

func TestAcknowledgedStreams(t *testing.T) {
	r := newResuming()
	r.report.Obstacle = session.Upgraded
	r.service.Config.Acknowledge = []configs.Note{configs.NoteNeedsTwoLegs}
	if r.hasFindingAboutStreams() {
		t.Error("the finding is still there")
	}
	if listed, _ := (Snapshot{r.service}).Describer(r)(r.connection); listed.Risk != NeedsTwoLegs {
		t.Errorf("%+v, want the risk %q", listed, NeedsTwoLegs)
	}
}
