package resume

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestRequestLog sends a 200, a 500 and a slow request through each kind of HTTP service.
func TestRequestLog(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartWebApp)
	site := w.NewSite("web")
	services := []rig.Service{{Name: "one-leg"}, {Name: "two-legs", Extra: "legs: 2"}, {Name: "tls", Extra: site.Termination()}}
	for i := range services {
		services[i].Ports = fmt.Sprint(shopPort + i)
		services[i].Servers = world.PlainServers
		services[i].Extra += "\nprotocol: http"
	}
	w.MustStart(rig.Config{Services: services, Extra: world.RequestLog})
	for i, service := range services {
		c := w.Dial(lab.VIP4, shopPort+i)
		if service.Name == "tls" {
			w.Must(c.Encrypt(site))
		}
		for _, target := range []string{"/pages/1", "/broken", "/file?size=1"} {
			w.Must(c.Send("GET %s HTTP/1.1\r\nHost: web\r\n\r", target))
			response, err := http.ReadResponse(c.Reader, nil)
			w.Must(err)
			_, err = io.Copy(io.Discard, response.Body)
			w.Must(err)
		}
		const usual = " request_method=GET outcome=complete retried= resumed="
		slow := w.WantRequests(service.Name, c,
			"uri=/pages/1 status=200"+usual, "uri=/broken status=500"+usual, "uri=/file status=200"+usual)[0]
		// The application sleeps for 30 ms before each half of the page, so these bounds hold on any machine.
		for key, least := range map[string]float64{"upstream_first_byte_time": 0.03, "request_time": 0.06} {
			if got, _ := strconv.ParseFloat(slow[key], 64); got < least {
				t.Errorf("%s: the slow request has %s=%v, want at least %v", service.Name, key, got, least)
			}
		}
	}
}

func newLoggedVisitor(t *testing.T) *fixture {
	t.Helper()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartWebApp)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "80", Extra: world.WebProtocol}}, Extra: world.RequestLog})
	return &fixture{World: w, conn: w.Dial(lab.VIP4, 80)}
}

// TestRequestLogOfShortConnections checks the client and the size, although the daemon sees neither in a tap.
func TestRequestLogOfShortConnections(t *testing.T) {
	t.Parallel()
	v := newLoggedVisitor(t)
	for query, outcome := range map[string]string{
		"size=1": "complete", "size=3000000": "complete", "size=200000&framing=chunks": "complete",
		"size=1&framing=close": "until_close", "size=3000000&framing=close": "until_close",
	} {
		c := v.Dial(lab.VIP4, 80)
		v.Must(c.Send("GET /file?%s HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r", query))
		size, err := io.Copy(io.Discard, c.Reader)
		v.Must(err, c.Close())
		v.WantRequests("svc", c, fmt.Sprintf("status=200 outcome=%s bytes_sent=%d", outcome, size))
	}
}

func TestRequestLogOfFailures(t *testing.T) {
	t.Parallel()
	t.Run("retried", func(t *testing.T) {
		t.Parallel()
		v, r := newLoggedVisitor(t), &fileRequest{size: 1, query: "stall=head"}
		v.send(r)
		first := v.waitExecutor(r)
		v.kill(first)
		v.checkResult(r, theFile)
		v.WantRequests("svc", v.conn, "status=200 outcome=complete retried=true resumed= server="+rig.OtherServer(first))
	})
	t.Run("resumed", func(t *testing.T) {
		t.Parallel()
		v, r := newLoggedVisitor(t), &fileRequest{query: fmt.Sprint("stall=", firstPart)}
		first := v.download(r)
		v.kill(first)
		v.checkResult(r, theFile)
		v.WantRequests("svc", v.conn, "status=200 outcome=complete retried=true resumed=true server="+rig.OtherServer(first))
	})
	t.Run("lost", func(t *testing.T) {
		t.Parallel()
		v, r := newLoggedVisitor(t), &fileRequest{method: http.MethodPost, query: "stall=head"}
		v.send(r)
		first := v.waitExecutor(r)
		v.kill(first)
		v.checkResult(r, anyError)
		_ = v.conn.Close() // it fails after a reset
		v.WantRequests("svc", v.conn, "request_method=POST status=0 outcome=incomplete bytes_sent=0 retried= server="+first)
	})
}
