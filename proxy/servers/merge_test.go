package servers

import (
	"slices"
	"testing"

	"sttcp/configs"
)

// An edit has moved the service queue from the lease of db to its own lease, and a further edit moves it back.
func TestMerge(t *testing.T) {
	version := func(number uint64, port uint16, servers ...string) Decisions {
		d := newDecisions(groupOf(servers, configs.Service{Name: "any", Stateful: true}))
		d.Services[0].Location.Ports = []configs.PortRange{{First: port, Last: port}}
		d.Number = number
		return d
	}
	db, oldDB := version(1, 1, "s1", "s2"), version(2, 1, "s1", "s5")
	queue, oldQueue := version(3, 2, "s3", "s4"), version(4, 2, "s3", "s4")
	covering := func(covered Decisions, further ...Decisions) (addresses []string, encoded []byte) {
		for _, at := range covered.Services[0].Programs {
			addresses = append(addresses, at.Addresses[0].String())
		}
		encoded, _ = PersistentState{Groups: append(further, covered)}.Encode()
		return addresses, encoded
	}
	merged, err := Decode(Merge(func(yield func([]string, []byte) bool) {
		yield(covering(db, oldQueue))
		yield(covering(queue))
		yield(covering(oldDB))
	}))
	var numbers []uint64
	for _, d := range merged.Groups {
		numbers = append(numbers, d.Number)
	}
	if want := []uint64{db.Number, queue.Number}; !slices.Equal(numbers, want) {
		t.Errorf("versions %v (%v), want %v", numbers, err, want)
	}
}
