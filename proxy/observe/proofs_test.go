package observe

import (
	"log/slog"
	"slices"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/catalog"
	"sttcp/proxy/conn"
	"sttcp/proxy/health"
	"sttcp/proxy/join"
	"sttcp/proxy/servers"
	"sttcp/proxy/status"
)

// recorder records what an Observer sends to the data plane and to the group.
type recorder struct {
	Kernel
	verdicts []conn.Command
	events   []servers.Event
}

func (r *recorder) Key() *conn.Key { return &conn.Key{} }

func (r *recorder) Release(conn.ID, conn.Release) error { return nil }

func (r *recorder) SendCommand(_ conn.ID, v conn.Command) error {
	r.verdicts = append(r.verdicts, v)
	return nil
}

var connection = conn.ID{Slot: 7, Generation: 3}

// observeResponses returns an Observer of one service with these keys, which has seen each server's first response.
func observeResponses(t *testing.T, keys string, state conn.ProofState, responses ...string) (*Observer, *recorder) {
	t.Helper()
	cfg, err := configs.Parse("example", []byte(`
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services: [{name: web, servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}], `+keys+`}]
`), configs.Host{})
	if err != nil {
		t.Fatal(err)
	}
	services, _ := catalog.New(cfg)
	r, log := &recorder{}, slog.New(slog.DiscardHandler)
	web := &Service{Service: services[0], Health: health.NewMonitor(services[0], health.Gateway{})}
	web.Report = func(e servers.Event) { r.events = append(r.events, e) }
	o := New(r, []*Service{web}, join.New(join.Config{}), status.NewEndLog(configs.LogConnectionsOff, log), nil, log)

	const first = 100
	v := conn.View{ID: connection, FirstResponse: first, Same: first, Seq: first, Cursor: [2]uint32{first, first}, Proving: true}
	v.From, v.FirstRequest, v.Data = conn.Client, first, []byte("GET / HTTP/1.1\r\n\r\n")
	o.View(&v)
	v.Delivered, v.Releasable = first+uint32(len(responses[0])), first+uint32(len(responses[0]))
	for leg, text := range responses {
		v.From, v.Data, v.Cursor[leg] = leg, []byte(text), first+uint32(len(text))
		if leg == 1 {
			v.State, v.Proving = state, state != conn.ProofDiverged
		}
		o.View(&v)
	}
	o.Flush()
	return o, r
}

func TestProofEndsWithItsConnection(t *testing.T) {
	o, _ := observeResponses(t, "ports: [80]", conn.ProofDisputed, "HTTP/1.1 200 OK\r\nDate: Mon", "HTTP/1.1 200 OK\r\nDate: Tue")
	if len(o.proofs) != 1 || o.budget.Free == copyMemory {
		t.Errorf("%d proofs and %d bytes are kept of an open connection", len(o.proofs), copyMemory-o.budget.Free)
	}
	o.Ended(conn.Ended{Conn: conn.Conn{ID: connection}})
	if len(o.proofs) != 0 || o.budget.Free != copyMemory {
		t.Errorf("%d proofs and %d bytes are kept of connections that have ended", len(o.proofs), copyMemory-o.budget.Free)
	}
}

// With on_divergence: unchecked, the data plane needs no verdict. The difference still counts.
func TestResponsesNotCompared(t *testing.T) {
	_, r := observeResponses(t, `ports: [25], on_divergence: unchecked`, conn.ProofDiverged, "x", "y")
	isDifference := func(e servers.Event) bool {
		compared, ok := e.(servers.Compared)
		return ok && !compared.Equal
	}
	if len(r.verdicts) != 0 || !slices.ContainsFunc(r.events, isDifference) {
		t.Errorf("the data plane got %+v, the group %+v", r.verdicts, r.events)
	}
}
