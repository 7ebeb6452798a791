package servers

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"sttcp/cluster/link"
	"sttcp/configs"
	"sttcp/proxy/types/catalog"
)

// The details of a failure and the captured text reach the status at most. A new group still has a reason.
func TestDecisionsHaveNoTextOfServers(t *testing.T) {
	now := time.Unix(1e9, 0)
	services := groupOf(serverNames, configs.Service{Name: "db", Stateful: true})
	g, _ := New(services, newDecisions(services), StartupState{Active: None}, now)
	g.Step(now, CheckDone{Began: now, Result: Answered, Identity: "secret"})
	g.Step(now, HealthChanged{Server: 1, Failure: CheckRefused, Reason: "in detail"})
	encoded, err := PersistentState{Groups: []Decisions{g.Decisions()}}.Encode()
	if err != nil || strings.Contains(string(encoded), "secret") || strings.Contains(string(encoded), "detail") {
		t.Errorf("%s: %v", encoded, err)
	}
	if got := g.Status(0, 1).Reason; got != "in detail" {
		t.Errorf("the reason is %q", got)
	}
	next, _ := New(services, g.Decisions(), StartupState{Active: None}, now)
	if got := next.Status(0, 1).Reason; got != "health check failed: connection refused" {
		t.Errorf("the next daemon's reason is %q", got)
	}
}

func TestUnknownFailureIsFailedCheck(t *testing.T) {
	m, err := Decode([]byte(`{"groups":[{"primary":0,"services":[{"at":"10.0.0.1 80","programs":["10.0.0.2 80"],"legs":1}],
		"servers":[{"programs":[{"down":"unknown","waits":true}]}]}]}`))
	if err != nil {
		t.Fatal(err)
	}
	want := ServiceServerDecisions{Down: CheckFailed, Waits: true}
	if got := m.Groups[0].Servers[0].Programs[0]; got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestNoteIsCutOff(t *testing.T) {
	for _, unit := range []string{"x", "<", "€"} {
		reason := newTimedReason(strings.Repeat(unit, 1000), time.Time{}).Reason
		if n := encodedLength(reason); n > maxReason || n < maxReason/2 || strings.Trim(reason, unit) != "" {
			t.Errorf("%d bytes: %q", n, reason)
		}
	}
}

// largestGroups returns a group for each service of a configuration that is at all limits, with the longest locations.
func largestGroups() (groups []Decisions) {
	address := netip.MustParseAddr("1111:2222:3333:4444:5555:6666:7777:8888")
	config := &configs.Service{Stateful: true, Legs: 2}
	for range configs.MaxPortBlocks / configs.MaxServers {
		config.Ports = append(config.Ports, configs.PortRange{First: 60000, Last: 60001})
	}
	s := &catalog.Service{Config: config}
	for range configs.MaxPortBlocks / configs.MaxServices {
		s.Destinations = append(s.Destinations, address)
	}
	for range configs.MaxServers / configs.MaxServices {
		s.Servers = append(s.Servers, catalog.Server{Host: strings.Repeat("h", 253), Address: address})
	}
	for range configs.MaxServices {
		groups = append(groups, Largest(catalog.Group{s}, []string{"g1"}))
	}
	return groups
}

// The decisions about the largest configuration, with all that a gateway remembers beside it, fit into a message of the link.
func TestLargestDecisions(t *testing.T) {
	prev := PersistentState{Groups: largestGroups(), Prev: largestGroups()}
	prev.Stale = prev.stalePrograms()
	m := prev.Outside(nil)
	if len(m.Prev) != configs.MaxServices || len(m.Stale) != configs.MaxServers {
		t.Errorf("the memory has %d groups and %d stale programs", len(m.Prev), len(m.Stale))
	}
	m.Groups = largestGroups()
	for i := range m.Groups {
		m.Groups[i].BeforeEdit = &m.Prev[i]
	}
	encoded, err := m.Encode()
	const restOfMessage = 1 << 20
	if err != nil || len(encoded) > link.MaxMessage-restOfMessage {
		t.Errorf("%d bytes: %v", len(encoded), err)
	}
}

// A new field of the decisions needs its longest value in Largest.
func TestLargestHasAllFields(t *testing.T) {
	d := largestGroups()[0]
	d.BeforeEdit = &d
	for _, part := range []any{d, d.Services[0], d.Servers[0], d.Servers[0].Programs[0]} {
		for field, value := range reflect.ValueOf(part).Fields() {
			if value.IsZero() {
				t.Errorf("%T lacks %s", part, field.Name)
			}
		}
	}
}
