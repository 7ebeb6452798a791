package pool

import (
	"maps"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// loadedPlane is a data plane in which each server has one leg.
type loadedPlane struct{ DataPlane }

func (loadedPlane) Legs(uint16) int      { return 1 }
func (loadedPlane) Active(uint16) uint16 { return 1 }

func newService(described *catalog.Service) *Service { return New(described, loadedPlane{}) }

func TestChoose(t *testing.T) {
	one, three := configs.Server{Weight: 1}, configs.Server{Weight: 3}
	backup, full := configs.Server{Weight: 1, Backup: true}, configs.Server{Weight: 1, MaxConn: 1}
	for name, test := range map[string]struct {
		keys     map[uint16]configs.Server
		replaces bool
		failing  uint16
		waitedAt uint16
		want     map[uint16]int
	}{
		"weights":                      {keys: map[uint16]configs.Server{1: one, 2: three, 3: {}}, want: map[uint16]int{1: 10, 2: 30}},
		"a backup server comes last":   {keys: map[uint16]configs.Server{1: backup, 2: one, 3: {}}, want: map[uint16]int{2: 40}},
		"a second leg may use it":      {keys: map[uint16]configs.Server{1: backup, 2: full, 3: {}}, want: map[uint16]int{1: 40}},
		"the only leg waits for room":  {keys: map[uint16]configs.Server{1: backup, 2: full, 3: {}}, replaces: true},
		"unless no other server is up": {keys: map[uint16]configs.Server{1: backup, 2: {}, 3: {}}, replaces: true, want: map[uint16]int{1: 40}},
		"only the first backup server": {keys: map[uint16]configs.Server{1: {}, 2: backup, 3: backup}, want: map[uint16]int{2: 40}},
		"joins fail at a server":       {keys: map[uint16]configs.Server{3: backup}, failing: 1, want: map[uint16]int{2: 40}},
		"it has waited at a server":    {waitedAt: 2, want: map[uint16]int{2: 40}},
	} {
		described := &catalog.Service{Config: &configs.Service{Balance: configs.BalanceRoundRobin}}
		for _, id := range []uint16{1, 2, 3} {
			keys, isGiven := test.keys[id]
			if !isGiven {
				keys = one
			}
			described.Servers = append(described.Servers, catalog.Server{Server: keys, ID: id})
		}
		s := newService(described)
		for i, each := range s.ServerStates {
			s.States[i].Use = conn.ServerUp
			if each.ID == test.failing {
				each.failures = 1
			}
		}
		c, st, got := &ServerChoice{service: s, waitedAt: s.Member(test.waitedAt)}, &conn.StreamState{}, map[uint16]int{}
		n := LegChange{Servers: c.Candidates(st), Replaces: test.replaces}
		for range 40 {
			if chosen := c.Choose(time.Time{}, st, n); chosen != nil {
				c.advanceRoundRobin(n, chosen)
				got[chosen.ID]++
			}
		}
		if !maps.Equal(got, test.want) {
			t.Errorf("%s: joins by server %v, want %v", name, got, test.want)
		}
	}
}

// With `balance: primary`, a connection that leaves a server goes where new ones go, and not to the server after its own.
func TestOnlyLegMovesToPrimary(t *testing.T) {
	described := &catalog.Service{Config: &configs.Service{Balance: configs.BalancePrimary, Legs: 1}}
	for _, id := range []uint16{1, 2, 3} {
		described.Servers = append(described.Servers, catalog.Server{Weight: 1, ID: id})
	}
	s := newService(described)
	s.States = []state.Server{{Use: conn.ServerUp}, {Use: conn.ServerDrained}, {Use: conn.ServerUp}}
	c := &ServerChoice{service: s}
	st := &conn.StreamState{Legs: [2]conn.Leg{{Server: 2, Up: true}}}
	if got := c.Choose(time.Time{}, st, LegChange{Servers: c.Candidates(st), Replaces: true}); got.ID != 1 {
		t.Errorf("it moves to server %d", got.ID)
	}
}

// A server that has missed turns must not get both of two connections when it returns.
func TestRebalanceGivesNoHeadStart(t *testing.T) {
	for survivor := range 2 {
		one := configs.Server{Weight: 1}
		s := newService(&catalog.Service{
			Config:  &configs.Service{Balance: configs.BalanceRoundRobin, Legs: 1},
			Servers: []catalog.Server{{Server: one, ID: 1}, {Server: one, ID: 2}},
		})
		c, n := &ServerChoice{service: s}, LegChange{Servers: s.ServerStates, Replaces: true}
		c.advanceRoundRobin(n, s.ServerStates[survivor])
		s.ResetSchedule()
		first := c.Choose(time.Time{}, &conn.StreamState{}, n)
		c.advanceRoundRobin(n, first)
		if second := c.Choose(time.Time{}, &conn.StreamState{}, n); second == first {
			t.Errorf("server %d gets both connections", first.ID)
		}
	}
}
