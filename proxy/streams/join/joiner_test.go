package join

import (
	"slices"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/join/pool"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// emptyPlane is a data plane in which all connections have ended.
type emptyPlane struct{ DataPlane }

func (emptyPlane) Progress(conn.ID) (conn.StreamState, bool) { return conn.StreamState{}, false }
func (emptyPlane) QueuedSince(uint16) time.Time              { return time.Time{} }

func newHTTPJoiner(plane DataPlane) *Joiner {
	config := &configs.Service{
		Legs: 1, Session: configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingHTTP, OnFailure: configs.FailureMove, Limit: 1 << 20},
	}
	return New(Config{Plane: plane, Services: []*catalog.Service{{Config: config, Session: session.NewConfig(config)}}})
}

// The joiner can find a connection ended before the observer has read the event of that end.
func TestUnansweredRequestAwaitsItsEnd(t *testing.T) {
	j := newHTTPJoiner(emptyPlane{})
	id := conn.ID{Slot: 1}
	j.Tap(&conn.Tap{ID: id, Kind: conn.TapRequest, Data: []byte("POST / HTTP/1.1\r\nContent-Length: 0\r\n\r\n")})
	j.table.find(id).conn.MarkDue()
	j.Tick(time.Now())
	if !j.HasLostRequest(closedByServer(id, 0)) {
		t.Error("the request does not count as unanswered")
	}
}

// A connection that has ended must not take the turn of the connections behind it.
func TestEndedConnectionLeavesLoginQueue(t *testing.T) {
	j := newHTTPJoiner(emptyPlane{})
	id := conn.ID{Slot: 1}
	j.Tap(&conn.Tap{ID: id, Kind: conn.TapRequest, Data: []byte("GET / HTTP/1.1\r\n\r\n")})
	c := j.table.find(id)
	c.choice.QueueAt(pool.LegChange{}, &pool.Server{})
	c.conn.MarkDue()
	j.Tick(time.Now())
	if c.choice.IsQueued() {
		t.Error("the connection is still queued")
	}
}

// closedByServer returns the end of a connection whose server has sent some bytes, and then the first FIN.
func closedByServer(id conn.ID, bytes int) conn.FinalState {
	return conn.FinalState{ID: id, HasAsked: true, ResponseEnd: uint32(bytes) + 1, End: conn.EndServerClosed, ServerClosedFirst: true}
}

// keyedPlane is a recordingPlane with which the joiner can follow responses.
type keyedPlane struct{ recordingPlane }

func (*keyedPlane) Key() *conn.DigestKey { return &conn.DigestKey{} }

func TestLostRequests(t *testing.T) {
	const head = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n"
	for name, tc := range map[string]struct {
		response string
		change   func(*conn.FinalState)
		isLost   bool
	}{
		"no response":           {isLost: true},
		"half a response":       {response: head + "o", isLost: true},
		"a reset after the FIN": {change: func(e *conn.FinalState) { e.End = conn.EndClientReset }, isLost: true},
		"a whole response":      {response: head + "ok"},
		"the FIN ends the body": {response: "HTTP/1.1 200 OK\r\n\r\nok"},
		"a dropped tap":         {change: func(e *conn.FinalState) { e.ResponseEnd += 40 }},
		"the client has left":   {change: func(e *conn.FinalState) { e.ServerClosedFirst = false }},
		"an operator's kill":    {change: func(e *conn.FinalState) { e.End = conn.EndKilled }},
	} {
		j := newHTTPJoiner(&keyedPlane{})
		j.Tap(&conn.Tap{Kind: conn.TapRequest, Data: []byte("POST / HTTP/1.1\r\nContent-Length: 0\r\n\r\n")})
		j.Tap(&conn.Tap{Kind: conn.TapResponse, Data: []byte(tc.response)})
		finalState := closedByServer(conn.ID{}, len(tc.response))
		if tc.change != nil {
			tc.change(&finalState)
		}
		if got := j.HasLostRequest(finalState); got != tc.isLost {
			t.Errorf("%s: the request counts as lost: %v", name, got)
		}
	}
}

// recordingPlane is an emptyPlane that records its commands.
type recordingPlane struct {
	emptyPlane
	commands []conn.CommandKind
}

func (p *recordingPlane) SendCommand(_ conn.ID, command conn.Command) error {
	p.commands = append(p.commands, command.Kind)
	return nil
}

// defectivePlane panics whenever the joiner follows a response, and on request when it reads a connection's progress.
type defectivePlane struct {
	recordingPlane
	hasDefectiveProgress bool
}

func (*defectivePlane) Key() *conn.DigestKey { panic("a defect") }

func (p *defectivePlane) Progress(id conn.ID) (conn.StreamState, bool) {
	if p.hasDefectiveProgress {
		panic("a defect")
	}
	return p.emptyPlane.Progress(id)
}

func TestPanicCostsOneSession(t *testing.T) {
	labtest.ContainPanics(t, 2)
	plane := &defectivePlane{}
	j := newHTTPJoiner(plane)
	victim, bystander := conn.ID{Slot: 1}, conn.ID{Slot: 2}
	for _, id := range []conn.ID{victim, bystander} {
		j.Tap(&conn.Tap{ID: id, Kind: conn.TapRequest, Data: []byte("GET /1 HTTP/1.1\r\n\r\nGET /2 HTTP/1.1\r\n\r\n")})
	}
	j.Tap(&conn.Tap{ID: victim, Kind: conn.TapResponse, Data: []byte("HTTP/1.1 204\r\n\r\nHTTP/1.1 200")})
	if got := j.table.find(victim).conn.Session.Obstacle(); got != metDefect || slices.Contains(plane.commands, conn.CommandKill) {
		t.Errorf("the connection must continue without its session; obstacle %q, commands %v", got, plane.commands)
	}
	if got := j.table.find(bystander).conn.Session.Obstacle(); got != "" {
		t.Errorf("another connection has the obstacle %q", got)
	}

	j.Ended(bystander)
	plane.hasDefectiveProgress = true
	j.Tick(time.Now())
	if j.table.find(victim) != nil || !slices.Contains(plane.commands, conn.CommandKill) {
		t.Errorf("a second panic must reset the connection; commands %v", plane.commands)
	}
}

// The next daemon imports the same checkpoints, so a panic there could keep every daemon from starting.
func TestPanicInImportCostsOneSession(t *testing.T) {
	labtest.ContainPanics(t, 1)
	id := conn.ID{Slot: 1}
	prev := newHTTPJoiner(emptyPlane{})
	prev.Tap(&conn.Tap{ID: id, Kind: conn.TapRequest, Data: []byte("GET")})
	j := newHTTPJoiner(&defectivePlane{hasDefectiveProgress: true})
	if err := j.Import(id, 0, prev.table.find(id).checkpoint(nil)); err != nil || j.table.find(id).conn.Session.Obstacle() != metDefect {
		t.Errorf("error %v, obstacle %q", err, j.table.find(id).conn.Session.Obstacle())
	}
}
