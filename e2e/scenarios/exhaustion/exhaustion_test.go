package exhaustion

import (
	"net/netip"
	"testing"
	"time"

	"sttcp/cmd/admin/events"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// resource is something that all clients of a gateway share. docs/SECURITY.md has the list.
type resource struct {
	name     string
	nodeKeys string // make the resource small
	// service returns the service that the stranger uses. It starts the servers, unless the test server at strangerPort will do.
	service func(*fixture) rig.Service
	// exhaust uses the resource up from the stranger's address. It returns when it has evidence of that. What it has opened or
	// started goes on until the test ends.
	exhaust func(*fixture)
	// The status must then have a finding of this kind, which contains these words. The kind may be empty.
	finding status.FindingKind
	words   string
}

var resources = []resource{
	table, tableForFTP, tableForSSH, ports, sessions, queue,
	worker, workerMemory, handshakes, passivePorts, awaitedPorts, orderOfFTP,
	storeByPrimary, storeByBackup, ringBuffer, connectionLog,
}

// TestExhaustion lets a stranger use up each resource. The open connections of other services must go on meanwhile, new
// clients must get in, and no server may change its state.
func TestExhaustion(t *testing.T) {
	for _, r := range resources {
		t.Run(r.name, func(t *testing.T) {
			s := newFixture(t, r)
			s.addBystanders()
			changesAtStart := len(s.Events(events.ServerState))

			r.exhaust(s)
			s.addBystanders()
			if r.finding != "" {
				s.WaitFinding(r.finding, r.words)
			}
			s.awaitRequests()
			for _, b := range s.bystanders {
				s.AwaitStatusOf(b.Conn, "a bystander's protection", func(c status.Connection) bool { return c.Protected })
			}

			labtest.Within(t, "the longest pause of a bystander", s.End(s.bystanders...), time.Second)
			if changes := s.Events(events.ServerState)[changesAtStart:]; len(changes) > 0 {
				t.Errorf("servers have changed their states: %+v", changes)
			}
		})
	}
}

const strangerHost = "client"

// The ports of the test server. Each port has its own service.
const (
	strangerPort = 9000 + iota
	plainPort
	statefulPort
	tlsPort
)

// fixture is a gateway with a service for the stranger, and with four services for bystanders, who have another address.
type fixture struct {
	*world.World
	site rig.Site
	keys *rig.SSHKeys // nil unless the stranger uses SSH

	bystanders []*rig.Client
}

func newFixture(t *testing.T, r resource) *fixture {
	s := &fixture{World: world.New(t, lab.Options{}, strangerHost)}
	s.site = s.NewSite("site")
	s.Serve((&world.WebDialog{IsNameless: true}).Serve)
	for _, host := range []string{"s1", "s2"} {
		_, err := rig.StartTestServer(s.Ctx, s.Lab.Host(host), strangerPort, plainPort, statefulPort, tlsPort)
		s.Must(err)
	}
	s.MustStart(rig.Config{NodeKeys: r.nodeKeys, Services: []rig.Service{
		r.service(s),
		{Name: "plain", Ports: "9001"},
		{Name: "stateful", Ports: "9002", Extra: world.Stateful},
		{Name: "tls", Ports: "9003", Extra: s.site.Termination()},
		{Name: "http", Ports: "80", Extra: "protocol: http"},
	}})
	return s
}

// serviceWith returns a resource's service for the test server at strangerPort.
func serviceWith(keys string) func(*fixture) rig.Service {
	return func(*fixture) rig.Service { return rig.Service{Name: "stranger", Ports: "9000", Extra: keys} }
}

// addBystanders opens a connection to each of the bystanders' services, and keeps sending requests on them.
func (fi *fixture) addBystanders() {
	web := fi.Dial(lab.VIP4, 80)
	fi.bystanders = append(fi.bystanders, fi.Converse(web, &world.WebDialog{Address: lab.VIP4}, world.UsualPause))
	for _, c := range []*rig.Conn{fi.Dial(lab.VIP4, plainPort), fi.Dial(lab.VIP4, statefulPort), fi.DialTLS(fi.site, lab.VIP4, tlsPort)} {
		client := rig.Repeat(world.UsualPause, (&world.EchoConn{Conn: c}).Echo)
		client.Conn = c
		fi.GoesOn(client)
		fi.bystanders = append(fi.bystanders, client)
	}
}

// awaitRequests waits until each bystander has completed further requests, which take more than a second.
func (fi *fixture) awaitRequests() {
	clients := fi.bystanders
	const requests = int64(time.Second/world.UsualPause) + 1
	fi.ForAll(len(clients), func(i int) error { return clients[i].Reach(fi.Ctx, clients[i].Value()+requests) })
}

// dialAsStranger connects the stranger to a port of the virtual IP. The connection is closed when the test ends.
func (fi *fixture) dialAsStranger(port uint16) (*rig.Conn, error) {
	c, err := rig.Dial(fi.Ctx, fi.Lab.Host(strangerHost), netip.AddrPortFrom(lab.VIP4, port))
	if err != nil {
		return nil, err
	}
	fi.Cleanup(func() { _ = c.Close() })
	return c, c.SetDeadline(time.Now().Add(world.Patience))
}

func (fi *fixture) mustDialAsStranger(port uint16) *rig.Conn {
	fi.Helper()
	c, err := fi.dialAsStranger(port)
	fi.Must(err)
	return c
}
