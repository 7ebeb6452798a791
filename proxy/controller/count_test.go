package controller

import (
	"slices"
	"testing"

	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// A connection without legs once crashed the gateway that had just taken over.
func TestCountWithoutLegs(t *testing.T) {
	counted := connCountTarget{acked: map[conn.ID]uint32{}}
	counted.add(nil, &catalog.Service{}, conn.Conn{State: conn.StateOpen}, 1)
	if len(counted.acked) != 0 {
		t.Errorf("recorded acknowledgements: %v, want none", counted.acked)
	}
}

// A server has caught up when it has what the other one had at the first count. A class of connections has no ID, so
// the tally must not compare one class with another.
func TestCountOfLackingData(t *testing.T) {
	s, counting := &catalog.Service{Servers: []catalog.Server{{ID: 1}, {ID: 2}}}, &connCountTarget{}
	lacking := func(id conn.ID, first, second uint32) int {
		loads, legs := make([]servers.ConnCounts, 2), []conn.Leg{{Server: 1, Up: true, Acked: first}, {Server: 2, Up: true, Acked: second}}
		counting.add(loads, s, conn.Conn{ID: id, State: conn.StateOpen, Legs: legs}, 1)
		return loads[0].Lacking + loads[1].Lacking
	}
	one, class := conn.ID{Generation: 1}, conn.ID{}
	got := []int{lacking(one, 20, 10), lacking(one, 30, 20), lacking(class, 1, 1), lacking(class, 0, 0)}
	if want := []int{1, 0, 0, 0}; !slices.Equal(got, want) {
		t.Errorf("lacking: %v, want %v", got, want)
	}
}

// TestHalfOpenCountsAsWithout checks that a stale server's return waits for a connection that lacks it and can still open.
func TestHalfOpenCountsAsWithout(t *testing.T) {
	p, k := newFake(t, t.TempDir())
	defer p.finish(t)
	c := &k.connections[0]
	c.State, c.Legs = conn.StateOpening, c.Legs[:1]
	want := []servers.ConnCounts{{Unsettled: true}, {Without: 1, Unsettled: true}}
	if loads := groupOf(p.groups, p.services[0]).counter.loads(k.CountByClass, &connCountTarget{})[0]; !slices.Equal(loads, want) {
		t.Errorf("%+v", loads)
	}
}
