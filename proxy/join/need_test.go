package join

import (
	"maps"
	"testing"

	"sttcp/proxy/conn"
)

func TestChooseByShare(t *testing.T) {
	full := func() bool { return true }
	one, three, backup := Share{Weight: 1}, Share{Weight: 3}, Share{Weight: 1, IsBackup: true}
	for name, c := range map[string]struct {
		shares   map[uint16]Share
		replaces bool
		want     map[uint16]int
	}{
		"weights":                      {map[uint16]Share{1: one, 2: three, 3: {}}, false, map[uint16]int{1: 10, 2: 30}},
		"a backup server comes last":   {map[uint16]Share{1: backup, 2: one, 3: {}}, false, map[uint16]int{2: 40}},
		"a second leg may use it":      {map[uint16]Share{1: backup, 2: {Weight: 1, IsFull: full}, 3: {}}, false, map[uint16]int{1: 40}},
		"the only leg waits for room":  {map[uint16]Share{1: backup, 2: {Weight: 1, IsFull: full}, 3: {}}, true, nil},
		"unless no other server is up": {map[uint16]Share{1: backup, 2: {}, 3: {}}, true, map[uint16]int{1: 40}},
	} {
		s := newService(Service{Servers: []uint16{1, 2, 3}, Shares: c.shares})
		for _, each := range s.servers {
			each.state = conn.ServerUp
		}
		st, got := &State{}, map[uint16]int{}
		n := need{servers: (&tracked{service: s}).candidates(st), replaces: c.replaces}
		for slot := range uint32(40) {
			if chosen := n.choose(slot, st); chosen != nil {
				got[chosen.id]++
			}
		}
		if !maps.Equal(got, c.want) {
			t.Errorf("%s: joins by server %v, want %v", name, got, c.want)
		}
	}
}
