package catalog

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/statefile"
)

func TestNumbersOfLaterBuild(t *testing.T) {
	path := filepath.Join(t.TempDir(), "numbers")
	file, err := statefile.OpenSized(path, numbersSize)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(file.Write([]byte(`{"added":[1],"services":[{"at":"10.9.0.100 80","ids":[7],"added":1}]}`)), file.Close()); err != nil {
		t.Fatal(err)
	}
	if n, err := readNumbers(path); err != nil || n.Services[0].IDs[0] != 7 {
		t.Errorf("%+v, %v", n, err)
	}
}

// table contains connections.
type table []conn.Conn

func (all table) Connections(yield func(conn.Conn) bool) error {
	for _, c := range all {
		yield(c)
	}
	return nil
}

// serviceAt returns a service at a port, whose servers have that port and the addresses 10.0.0.N. Nothing has a name.
func serviceAt(port uint16, machines ...byte) *Service {
	s := &Service{
		Config:       &configs.Service{Ports: []configs.PortRange{{First: port, Last: port}}},
		Destinations: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
	}
	for _, n := range machines {
		s.Servers = append(s.Servers, Server{Address: netip.AddrFrom4([4]byte{10, 0, 0, n})})
	}
	return s
}

// TestNumbersFollowLocations edits a configuration while a connection has legs at its first two servers.
func TestNumbersFollowLocations(t *testing.T) {
	path := filepath.Join(t.TempDir(), "numbers")
	open := table{{Service: 0, Legs: []conn.Leg{{Server: 0}, {Server: 1}}}}
	for i, step := range []struct {
		services []*Service
		want     string // for each service: its ID, those of its servers, and those of its former servers
	}{
		{[]*Service{serviceAt(80, 1, 2), serviceAt(25, 1)}, "0[0 1][] 1[2][]"},
		{[]*Service{serviceAt(25, 1), serviceAt(80, 2, 1)}, "1[2][] 0[1 0][]"},
		{[]*Service{serviceAt(80, 3, 2)}, "0[2 1][0]"},
		{[]*Service{serviceAt(21, 1, 2)}, "1[2 3][]"},
		{[]*Service{serviceAt(80, 1, 2)}, "0[0 1][]"},
	} {
		if _, err := AssignIDs(step.services, open[:min(i, 1)], path, slog.Default()); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, s := range step.services {
			got = append(got, fmt.Sprint(s.ID, idsOf(s.Servers), idsOf(s.RemovedServers)))
		}
		if text := strings.ReplaceAll(strings.Join(got, " "), " [", "["); text != step.want {
			t.Errorf("step %d: got %s, want %s", i, text, step.want)
		}
	}
}

// TestMove lets the host names of two servers move, while connections have legs at some IDs.
func TestMove(t *testing.T) {
	path := filepath.Join(t.TempDir(), "numbers")
	named := func(a, b byte) *Service {
		s := serviceAt(80, a, b)
		s.Servers[0].Host, s.Servers[1].Host = "a", "b"
		return s
	}
	s := named(1, 2)
	ids, err := AssignIDs([]*Service{s}, table{}, path, slog.Default())
	if err != nil {
		t.Fatal(err)
	}
	legsAt := func(first, second uint16) table { return table{{Legs: []conn.Leg{{Server: first}, {Server: second}}}} }
	for _, step := range []struct {
		name string
		a, b byte
		open table
		want string // the IDs of the servers, and those of the former servers
	}{
		{"a new address", 3, 2, nil, "[2 1] [0]"},
		{"an exchange", 2, 3, legsAt(0, 1), "[1 2] [0]"},
		{"back to an address with legs", 1, 3, legsAt(0, 1), "[0 2] [1]"},
		{"a former server without legs", 1, 4, legsAt(0, 2), "[0 3] [2]"},
	} {
		addresses := configs.ResolvedAddresses{"a": netip.AddrFrom4([4]byte{10, 0, 0, step.a}), "b": netip.AddrFrom4([4]byte{10, 0, 0, step.b})}
		err := ids.Release(step.open)
		_, moveErr := ids.Move(s, addresses)
		if got := fmt.Sprint(idsOf(s.Latest().Servers), idsOf(s.Latest().RemovedServers)); got != step.want || errors.Join(err, moveErr) != nil {
			t.Errorf("%s: got %s, want %s; %v, %v", step.name, got, step.want, err, moveErr)
		}
	}
	ids.Store()
	next := named(1, 4)
	_, err = AssignIDs([]*Service{next}, legsAt(0, 2), path, slog.Default())
	if got := fmt.Sprint(idsOf(next.Servers), idsOf(next.RemovedServers)); got != "[0 3] [2]" || err != nil {
		t.Errorf("the next daemon has %s, %v", got, err)
	}
}

func idsOf(servers []Server) (ids []uint16) {
	for _, s := range servers {
		ids = append(ids, s.ID)
	}
	return ids
}

// A removed service keeps its ID while it has connections. So at the limit, another one cannot take its place.
func TestNumbersRunOut(t *testing.T) {
	path := filepath.Join(t.TempDir(), "numbers")
	var services []*Service
	for i := range configs.MaxServices + 1 {
		services = append(services, serviceAt(uint16(1+i), 1))
	}
	log := slog.New(slog.DiscardHandler)
	if _, err := AssignIDs(services[:configs.MaxServices], table{}, path, log); err != nil {
		t.Fatal(err)
	}
	if _, err := AssignIDs(services[1:], table{{Service: 0}}, path, log); err == nil {
		t.Error("a service has got an ID beyond the data plane's table")
	}
	if _, err := AssignIDs(services[1:], table{}, path, log); err != nil {
		t.Errorf("without the connection: %v", err)
	}
}
