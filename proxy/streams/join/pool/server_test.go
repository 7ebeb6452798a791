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
	scheduler, server, now := follow.NewScheduler(), &Server{}, time.Now()
	rules := session.NewConfig(&configs.Service{Session: configs.Session{Replay: configs.ReplayLogin, Framing: configs.FramingRedis}})
	enqueue := func(slot uint32) *ServerChoice {
		c := NewServerChoice(follow.New(conn.ID{Slot: slot}, [2]uint32{}, rules, nil, scheduler), nil)
		c.QueueAt(LegChange{}, server)
		return c
	}
	server.RecordFailure(now)
	enqueue(1).LeaveQueue()
	next := enqueue(2).conn
	enqueue(3)

	server.Admit(now.Add(maxServerPause), scheduler)
	if !scheduler.HasDue() {
		t.Fatal("no connection is woken")
	}
	if id, _ := scheduler.PopDue(); id != next.ID || scheduler.HasDue() {
		t.Errorf("connection %v is woken, and others: %t; want only %v", id, scheduler.HasDue(), next.ID)
	}
}
