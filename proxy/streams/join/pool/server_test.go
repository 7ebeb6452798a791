package pool

import (
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/types/conn"
)

// After a failure, a server has room for one join. If a connection that has ended took that turn, nothing would wake the others.
func TestAdmitSkipsEndedConnections(t *testing.T) {
	agenda, server, now := follow.NewAgenda(), &Server{}, time.Now()
	rules := session.NewRules(&configs.Service{Session: configs.Session{Replay: configs.ReplayLogin, Framing: configs.FramingRedis}})
	enqueue := func(slot uint32) *Choice {
		c := NewChoice(follow.New(conn.ID{Slot: slot}, [2]uint32{}, rules, nil, agenda), nil)
		c.QueueAt(Need{}, server)
		return c
	}
	server.NoteFailure(now)
	enqueue(1).LeaveQueue()
	next := enqueue(2).conn
	enqueue(3)

	server.Admit(now.Add(maxServerPause), agenda)
	if !agenda.HasDue() {
		t.Fatal("no connection is woken")
	}
	if id, _ := agenda.PopDue(); id != next.ID || agenda.HasDue() {
		t.Errorf("connection %v is woken, and others: %t; want only %v", id, agenda.HasDue(), next.ID)
	}
}
