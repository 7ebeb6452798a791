package join

import (
	"slices"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/lab/labtest"
	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// emptyPlane is a data plane in which all connections have ended.
type emptyPlane struct{ Plane }

func (emptyPlane) Progress(conn.ID) (conn.Progress, bool) { return conn.Progress{}, false }
func (emptyPlane) QueuedSince(uint16) time.Time           { return time.Time{} }

func newHTTPJoiner(plane Plane) *Joiner {
	config := &configs.Service{
		Legs: 1, Session: configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingHTTP, OnFailure: configs.FailureMove, Limit: 1 << 20},
	}
	return New(Config{Plane: plane, Services: []*catalog.Service{{Config: config, Session: session.NewRules(config)}}})
}

// The joiner can find a connection ended before the observer has read the event of that end.
func TestUnansweredRequestAwaitsItsEnd(t *testing.T) {
	j := newHTTPJoiner(emptyPlane{})
	reported, lost := conn.ID{Slot: 1}, conn.ID{Slot: 2}
	for _, id := range []conn.ID{reported, lost} {
		j.Tap(&conn.Tap{ID: id, Kind: conn.TapRequest, Segment: conn.Segment{Data: []byte("POST / HTTP/1.1\r\nContent-Length: 0\r\n\r\n")}})
		j.markDue(j.find(id))
	}
	now := time.Now()
	j.Tick(now)
	if !j.Ended(reported) {
		t.Error("the request does not count as unanswered")
	}
	j.Tick(now.Add(time.Minute))
	if j.find(lost) != nil {
		t.Error("the joiner keeps a connection whose event was lost")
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

func (*defectivePlane) Key() *conn.Key { panic("a defect") }

func (p *defectivePlane) Progress(id conn.ID) (conn.Progress, bool) {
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
		j.Tap(&conn.Tap{ID: id, Kind: conn.TapRequest, Segment: conn.Segment{Data: []byte("GET /1 HTTP/1.1\r\n\r\nGET /2 HTTP/1.1\r\n\r\n")}})
	}
	j.Tap(&conn.Tap{ID: victim, Kind: conn.TapResponse, Segment: conn.Segment{Data: []byte("HTTP/1.1 204\r\n\r\nHTTP/1.1 200")}})
	if got := j.find(victim).session.Obstacle(); got != metDefect || slices.Contains(plane.commands, conn.CommandKill) {
		t.Errorf("the connection must continue without its session; obstacle %q, commands %v", got, plane.commands)
	}
	if got := j.find(bystander).session.Obstacle(); got != "" {
		t.Errorf("another connection has the obstacle %q", got)
	}

	j.Ended(bystander)
	plane.hasDefectiveProgress = true
	j.Tick(time.Now())
	if j.find(victim) != nil || !slices.Contains(plane.commands, conn.CommandKill) {
		t.Errorf("a second panic must reset the connection; commands %v", plane.commands)
	}
}

// The next daemon imports the same checkpoints, so a panic there could keep every daemon from starting.
func TestPanicInImportCostsOneSession(t *testing.T) {
	labtest.ContainPanics(t, 1)
	id := conn.ID{Slot: 1}
	former := newHTTPJoiner(emptyPlane{})
	former.Tap(&conn.Tap{ID: id, Kind: conn.TapRequest, Segment: conn.Segment{Data: []byte("GET")}})
	j := newHTTPJoiner(&defectivePlane{hasDefectiveProgress: true})
	if err := j.Import(id, 0, former.find(id).checkpoint()); err != nil || j.find(id).session.Obstacle() != metDefect {
		t.Errorf("error %v, obstacle %q", err, j.find(id).session.Obstacle())
	}
}
