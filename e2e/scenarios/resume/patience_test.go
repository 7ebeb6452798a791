package resume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/webapp"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// This file tests the requests that are in flight at a server that is down: H3, H5 and H10 of proxy/streams/join/resume.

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
	v := newFixture(t, impatient)
	r := &fileRequest{size: 600, query: "stall=head&lag=head"}
	v.send(r)
	slow := v.waitExecutor(r)
	v.hang(slow)
	v.waitRepeated(r)
	v.hang(rig.OtherServer(slow))
	v.Must(webapp.Release(v.Lab.Dir), v.Servers[slow].Cont())
	v.checkResult(r, theFile)
	v.checkExecutions(r, 2)
}

func TestRequestAtServerThatIsCutOff(t *testing.T) {
	t.Parallel()
	t.Run("GET", func(t *testing.T) {
		v := newFixture(t, "")
		r := &fileRequest{size: 600, query: "stall=head"}
		v.send(r)
		v.cutOff(v.waitExecutor(r))
		began := time.Now()
		v.checkResult(r, theFile)
		labtest.Within(t, "the client's pause", time.Since(began), 2*time.Second)
	})
	t.Run("POST", func(t *testing.T) {
		v := newFixture(t, impatient)
		r := &fileRequest{method: "POST", query: "stall=head"}
		v.send(r)
		v.cutOff(v.waitExecutor(r))
		v.checkResult(r, reset)
		v.checkExecutions(r, 1)
	})
}

// The probes begin at the first failed check, so they need not wait until the server is down. Here it never is.
func TestProbesBeginAtFirstFailedCheck(t *testing.T) {
	t.Parallel()
	v := newFixture(t, "health: {fall: 100000}")
	r := &fileRequest{size: 600, query: "stall=head"}
	v.send(r)
	v.cutOff(v.waitExecutor(r))
	v.checkResult(r, theFile)
}

// The successor does not know the request, so it cannot retry it. The client must not wait forever, but outlasts a short outage.
func TestServerIsCutOffWithGateway(t *testing.T) {
	t.Parallel()
	for name, returns := range map[string]bool{"for good": false, "for a moment": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStore(t, rig.Service{}, "g1", "g2")
			s.FindActive()
			c, id, server := s.begin("GET", "work=2s")
			s.WaitReplicated(c)
			repair, err := server.Isolate()
			s.Must(err)
			s.Cause(rig.CutOff, s.Gateway.Host)
			s.FollowTakeover()
			if returns {
				s.Must(repair(), readReceipt(c, id))
			} else if err := readReceipt(c, id); !errors.Is(err, unix.ECONNRESET) {
				t.Errorf("the client got %v, want a reset", err)
			}
		})
	}
}

// If no server answers, the gateway itself may be cut off. A write then waits for its server, as on a direct connection.
func TestWriteOutlastsOutage(t *testing.T) {
	t.Parallel()
	s := newStore(t, rig.Service{Extra: impatient})
	c, id, _ := s.begin("POST", "work=4s")
	s.Must(rig.CutOff.For(s.Ctx, &s.Scene, s.Gateway.Host, 6*time.Second))
	s.Must(readReceipt(c, id))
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

// With tls.servers, only a probe of the re-encryptor's own connection tells a server that accepts no new connections from a server
// that is cut off.
func TestProbesReachEncryptedServer(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	site := w.NewSite("web")
	w.Serve(func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartNginx(ctx, h, w.Lab.Dir, site.Nginx()+`location /slow { limit_rate 40; return 200 "done"; }`)
	})
	keys := fmt.Sprintf("protocol: http\n%s\ntls: {cert: %s/web.pem, key: %[2]s/web.key, servers: {ca: %[2]s/web.pem, name: web}}", impatient, w.Lab.Dir)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "443", Extra: keys}}})
	postDuring := func(lostPackets string) error {
		c := w.DialTLS(site, lab.VIP4, 443)
		w.Must(c.Send("POST /slow HTTP/1.1\r\nHost: web\r\n\r"))
		begun := w.AwaitStatusOf(c, "the response to begin", func(now status.Connection) bool { return now.Out > 0 })
		repair, err := w.Lab.Host(begun.Primary).DropArriving(lostPackets)
		w.Must(err)
		response, err := http.ReadResponse(c.Reader, nil)
		if err == nil {
			_, err = io.Copy(io.Discard, response.Body)
		}
		w.WaitUnhealthy(begun.Primary)
		w.Must(repair()) // a leg is given up only while another server is up
		w.WaitStates("s1 up, s2 up")
		return err
	}
	w.Must(postDuring("tcp flags & syn == syn"))
	if err := postDuring("tcp dport 443"); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the client of a server that is cut off gets %v, want a reset", err)
	}
}
