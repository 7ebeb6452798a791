package observe

import (
	"log/slog"
	"slices"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/streams/join"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// fakeKernel accepts what an Observer sends to the data plane.
type fakeKernel struct {
	Kernel
	key      *conn.DigestKey
	commands []conn.Command
}

func (k *fakeKernel) Key() *conn.DigestKey { return k.key }

func (*fakeKernel) Lookup(conn.ID) (conn.Conn, bool) { return conn.Conn{}, false }

func (*fakeKernel) Stored(*conn.CompareEvent, int, uint32, uint32) []byte { return nil }

func (*fakeKernel) Release(conn.ID, conn.ReleasedData) error { return nil }

func (k *fakeKernel) SendCommand(_ conn.ID, command conn.Command) error {
	k.commands = append(k.commands, command)
	return nil
}

var connection = conn.ID{Slot: 7, Generation: 3}

// observeResponses returns an Observer of one service, which has seen each server's first response.
func observeResponses(t *testing.T, kernel Kernel, responses ...string) *Observer {
	t.Helper()
	cfg, err := configs.Parse("example", []byte(`
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services: [{name: web, legs: 2, stateful: false, servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}], ports: [80]}]
`), configs.HostChecks{})
	if err != nil {
		t.Fatal(err)
	}
	services, _ := catalog.New(cfg)
	log := slog.New(slog.DiscardHandler)
	web := &Service{Service: services[0], Health: health.NewMonitor(services[0], health.MonitorFuncs{})}
	web.Report = func(servers.Event) {}
	o := New(kernel, []*Service{web}, join.New(join.Config{}), status.NewConnectionLog(configs.LogConnectionsOff, log), nil, log)

	const first = 100
	v := conn.CompareEvent{ID: connection, FirstResponse: first, EqualTo: first, DigestedTo: first, Seq: first, ContiguousEnd: [2]uint32{first, first}, Proving: true}
	v.From, v.FirstRequest, v.Data = conn.Client, first, []byte("GET / HTTP/1.1\r\n\r\n")
	o.OnCompare(&v)
	v.Delivered, v.Releasable = first+uint32(len(responses[0])), first+uint32(len(responses[0]))
	for leg, text := range responses {
		v.From, v.Data, v.ContiguousEnd[leg] = leg, []byte(text), first+uint32(len(text))
		if leg == 1 {
			v.State = conn.ProofDisputed
		}
		o.OnCompare(&v)
	}
	o.Flush()
	return o
}

func TestProofEndsWithItsConnection(t *testing.T) {
	o := observeResponses(t, &fakeKernel{key: &conn.DigestKey{}}, "HTTP/1.1 200 OK\r\nDate: Mon", "HTTP/1.1 200 OK\r\nDate: Tue")
	if len(o.proofs) != 1 || o.budget.Free == copyMemory {
		t.Errorf("%d proofs and %d bytes are kept of an open connection", len(o.proofs), copyMemory-o.budget.Free)
	}
	o.Ended(conn.FinalState{ID: connection})
	if len(o.proofs) != 0 || o.budget.Free != copyMemory {
		t.Errorf("%d proofs and %d bytes are kept of connections that have ended", len(o.proofs), copyMemory-o.budget.Free)
	}
}

func TestPanicEndsOneProof(t *testing.T) {
	labtest.ContainPanics(t, 1)
	withoutKey := &fakeKernel{}
	o := observeResponses(t, withoutKey, "HTTP/1.1 200 OK\r\nDate: Mon\r\n\r\n", "HTTP/1.1 200 OK\r\nDate: Mon\r\n\r\n")
	if want := []conn.Command{{Kind: conn.CommandDiverged, Uncompared: true}}; !slices.Equal(withoutKey.commands, want) {
		t.Errorf("the data plane gets %+v, want %+v", withoutKey.commands, want)
	}
	if len(o.proofs) != 0 || o.budget.Free != copyMemory {
		t.Errorf("%d proofs and %d bytes are kept", len(o.proofs), copyMemory-o.budget.Free)
	}
}

// Without the gate, the client may have the response, so the backup must not become primary while health checks run.
func TestPanicDistrustsStatefulBackupAtOnce(t *testing.T) {
	labtest.ContainPanics(t, 1)
	o := observeResponses(t, &fakeKernel{key: &conn.DigestKey{}}, "HTTP/1.1 200 OK\r\nDate: Mon")
	p := o.proofs[connection.Slot]
	var reported servers.ResponsesCompared
	p.service.Report = func(e servers.Event) { reported, _ = e.(servers.ResponsesCompared) }
	p.service.rules.Strict = true
	o.OnCompare(&conn.CompareEvent{ID: connection, From: -1, Data: []byte("of no leg")})
	if !reported.Delivered {
		t.Errorf("the group gets %+v", reported)
	}
}
