package resume

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/lab"
	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
	"sttcp/e2e/rig/webapp"
	"sttcp/e2e/world"
)

// This file tests the requests that are in flight at a server that is down: H3, H5 and H10 of docs/design/resume.md.

// begin connects, sends a request, and waits until a server has begun it.
func (s *store) begin(method, query string) (c *rig.Conn, id int64, server *lab.Host) {
	s.Helper()
	c = s.Dial(lab.VIP4, 80)
	id, err := s.send(c, method, query)
	s.Must(err)
	return c, id, s.Lab.Host(s.executors(id)[0])
}

// The port closes at once, so the server is down for most of the time that the request takes.
func TestGracefulStopFinishesRequests(t *testing.T) {
	t.Parallel()
	for _, method := range []string{"GET", "POST"} {
		t.Run(method, func(t *testing.T) {
			t.Parallel()
			s := newStore(t, rig.Service{})
			c, id, server := s.begin(method, "work=4s&framing=close")
			s.Must(server.SignalAll(unix.SIGTERM), readReceipt(c, id))
			if hosts := s.executors(id); len(hosts) > 1 {
				t.Errorf("the request was executed at %v", hosts)
			}
		})
	}
}

// A server that seems to hang keeps its request while the other server has not responded either.
func TestFirstResponderWins(t *testing.T) {
	t.Parallel()
	v := newVisitor(t, impatient)
	r := &fileRequest{size: 600, query: "stall=head&lag=head"}
	v.send(r)
	slow := v.waitExecutor(r)
	v.hang(slow)
	v.waitRepeated(r)
	v.hang(world.OtherServer(slow))
	v.Must(webapp.Release(v.Lab.Dir), v.Servers[slow].Cont())
	v.checkResult(r, theFile)
	v.checkExecutions(r, 2)
}

func TestRequestAtServerThatIsCutOff(t *testing.T) {
	t.Parallel()
	t.Run("GET", func(t *testing.T) {
		v := newVisitor(t, "")
		r := &fileRequest{size: 600, query: "stall=head"}
		v.send(r)
		v.cutOff(v.waitExecutor(r))
		began := time.Now()
		v.checkResult(r, theFile)
		labtest.Within(t, "the client's pause", time.Since(began), 2*time.Second)
	})
	t.Run("POST", func(t *testing.T) {
		v := newVisitor(t, impatient)
		r := &fileRequest{method: "POST", query: "stall=head"}
		v.send(r)
		v.cutOff(v.waitExecutor(r))
		v.checkResult(r, reset)
		v.checkExecutions(r, 1)
	})
}

// Both servers close a connection at an unwanted request. No request is saved then, and nothing has failed over.
func TestRefusalIsNoFailover(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve((&world.WebDialog{Directives: "location /secret { return 444; }"}).Serve)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "80", Extra: world.WebProtocol}}})
	c := w.Dial(lab.VIP4, 80)
	if _, err := c.Get("/secret"); err == nil {
		t.Fatal("the request has got a response")
	}
	w.Must(c.Close())
	saved := w.Service("svc").SavedRequests
	w.StopGateway()
	if saved != 0 || w.Logged("failed over") == nil {
		t.Errorf("%d requests count as saved, and the log is:\n%s", saved, w.Gateway.Log())
	}
}
