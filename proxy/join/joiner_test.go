package join

import (
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// emptyPlane is a data plane in which all connections have ended.
type emptyPlane struct{ Plane }

func (emptyPlane) Progress(conn.ID) (conn.Progress, bool) { return conn.Progress{}, false }
func (emptyPlane) QueuedSince(uint16) time.Time           { return time.Time{} }

// The joiner can find a connection ended before the observer has read the event of that end.
func TestUnansweredRequestAwaitsItsEnd(t *testing.T) {
	config := &configs.Service{
		Legs: 1, Session: configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingHTTP, OnFailure: configs.FailureMove, Limit: 1 << 20},
	}
	j := New(Config{Plane: emptyPlane{}, Services: []*catalog.Service{{Config: config, Session: session.NewRules(config)}}})
	reported, lost := conn.ID{Slot: 1}, conn.ID{Slot: 2}
	for _, id := range []conn.ID{reported, lost} {
		j.Tap(&conn.Tap{ID: id, Kind: conn.TapRequest, Segment: conn.Segment{Data: []byte("POST / HTTP/1.1\r\nContent-Length: 0\r\n\r\n")}})
		j.Wake(id)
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
