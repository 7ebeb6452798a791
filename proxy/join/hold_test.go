package join

import (
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/session"
)

// Only the first of a server's unannounced FINs after a response keeps a client waiting.
func TestExitTime(t *testing.T) {
	rules := session.NewRules(&configs.Service{
		Session: configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingHTTP, OnFailure: configs.FailureMove},
	})
	c := &tracked{service: newService(&catalog.Service{Config: &configs.Service{}, Servers: []catalog.Server{{ID: 1}}, Session: rules}), session: session.New(rules)}
	now := time.Unix(1000, 0)
	st := &conn.Progress{Hold: conn.HoldParked, Legs: [2]conn.Leg{{Server: 1, Ended: true, Closed: true}}}
	if got := c.exitTime(now, st); got != exitTime {
		t.Errorf("the first FIN waits for %v", got)
	}
	c.parking = parking{since: now.Add(-exitTime), cause: stillRuns, checkedAt: now}
	new(Joiner).noteParking(now, c, st)
	if got := c.exitTime(now.Add(time.Second), st); got != 0 {
		t.Errorf("the next FIN waits for %v", got)
	}
	if got := c.exitTime(now.Add(habitTime), st); got != exitTime {
		t.Errorf("a much later FIN waits for %v", got)
	}
	st.Legs[0].IdleToFIN = time.Second
	if got := c.exitTime(now, st); got != exitTime {
		t.Errorf("the FIN of an idle connection waits for %v", got)
	}
}
