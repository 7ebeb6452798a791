package join

import (
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// A server's FIN can follow its response in a segment of its own. A move between the two would leave the client waiting.
func TestDrainAwaitsFIN(t *testing.T) {
	config := &configs.Service{Legs: 1, Session: configs.Session{Replay: configs.ReplayNothing, Framing: configs.FramingLines, Limit: 1 << 20}}
	service := &catalog.Service{Config: config, Session: session.NewConfig(config), Servers: []catalog.Server{{}}}
	j := New(Config{Plane: emptyPlane{}, Services: []*catalog.Service{service}})
	j.Tap(&conn.Tap{Kind: conn.TapRequest, Data: []byte("QUIT\n")})
	c := j.table.find(conn.ID{})
	c.service.States[0].Use = conn.ServerDrained
	a := &attempt{conn: c.conn, service: c.service, replaces: true}
	st, now := &conn.StreamState{Legs: [2]conn.Leg{{Up: true}}}, time.Now()
	for _, waited := range []time.Duration{0, conn.FINFollows / 2, conn.FINFollows} {
		if got := a.awaitsFIN(now.Add(waited), st); got != (waited < conn.FINFollows) {
			t.Errorf("after %v, the move waits: %v", waited, got)
		}
	}
}
