package e2e

import (
	"fmt"
	"io"
	"net/netip"
	"strings"
	"testing"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/proxy/capture"
)

// captured is what a capture has got of one connection.
type captured struct {
	open    capture.Record
	streams [3]string // by capture.Stream
}

// capture begins to capture one client of a service. The result reads records until a condition holds.
func (w *world) capture(service, client string) (until func(isComplete func(captured) bool) captured) {
	w.Helper()
	stream, err := w.gw.Admin.Compare(w.ctx, admin.CompareRequest{Service: service, Client: client}, new(any))
	w.no(err)
	return func(isComplete func(captured) bool) (got captured) {
		w.Helper()
		for !isComplete(got) {
			records, err := stream.Next()
			if err != nil {
				w.Fatalf("service %s: %v; captured so far: %+v", service, err, got)
			}
			for _, r := range records {
				switch {
				case r.Kind == capture.Gap, r.Kind == capture.Open && got.open.Kind != "":
					w.Fatalf("service %s: unexpected %+v after %+v", service, r, got)
				case r.Kind == capture.Open:
					got.open = r
				}
				got.streams[r.Stream] += string(r.Data)
			}
		}
		w.no(stream.Close())
		w.until("the end of the comparison", func() error {
			if log := w.gw.Log(); strings.Count(log, "comparison began") != strings.Count(log, "comparison ended") {
				return fmt.Errorf("the log is %s", log)
			}
			return nil
		})
		return got
	}
}

// TestCaptureShowsBothAnswers captures a short new connection, and an older one whose answers have differed, for each way in
// which a leg can reach its server.
func TestCaptureShowsBothAnswers(t *testing.T) {
	t.Parallel()
	const secret = "s3cr3t"
	w := newWorld(t, lab.Options{})
	site := w.newSite("site")
	w.serve((&webDialog{directives: site.Nginx() + `listen 91 proxy_protocol; listen 92; listen 93;
		location /who { return 200 "` + secret + ` at $server_addr.\n"; }`}).serve)
	w.route(clients4, "s1", "s2")
	const opaque = "protocol: tcp\n"
	services := []rig.Service{
		{Name: "http", Ports: "80", Extra: "session: {replay: off}"},
		{Name: "ipv6", Ports: "80", IPv6: true, Extra: opaque},
		{Name: "header", Ports: "91", Extra: opaque + "proxy_protocol: v1"},
		{Name: "source", Ports: "92", Extra: opaque + "source: client"},
		{Name: "stateful", Ports: "93", Extra: opaque + "stateful: true"},
		{Name: "tls", Ports: "443", Servers: plainServers, Extra: opaque + site.Front()},
		{Name: "again", Ports: "444", Servers: []string{"s1:443", "s2:443"}, Extra: opaque + site.FrontTo(site)},
	}
	w.start(rig.Config{Services: services})
	for _, s := range services {
		dial := func() *rig.Conn {
			port := int(netip.MustParseAddrPort("0.0.0.0:" + s.Ports).Port())
			if strings.Contains(s.Extra, "tls:") {
				return w.dialTLS(site, lab.VIP4, port)
			}
			return w.dial(vip(s.IPv6), port)
		}
		ask := func(c *rig.Conn, headers ...string) {
			answer, err := c.Get("/who", headers...)
			w.no(err)
			_, err = io.Copy(io.Discard, answer.Body)
			w.no(err)
		}
		check := func(got captured, c *rig.Conn, isLate bool) {
			if got.open.Late != isLate || got.open.Client != c.LocalAddr().String() {
				t.Errorf("service %s: the first record is %+v", s.Name, got.open)
			}
			if request := got.streams[capture.Client]; !strings.HasPrefix(request, "GET /who ") || !strings.HasSuffix(request, "\r\n\r\n") {
				t.Errorf("service %s: the request is %q", s.Name, request)
			}
			for role, name := range got.open.Servers {
				address := w.lab.Host(name).Addr4()
				if s.IPv6 {
					address = w.lab.Host(name).Addr6()
				}
				if answer := got.streams[role]; !strings.HasPrefix(answer, "HTTP/1.1 200") || !strings.HasSuffix(answer, address.String()+".\n") {
					t.Errorf("service %s: the answer of %s is %q", s.Name, name, answer)
				}
			}
		}
		hasAnswers := func(got captured) bool {
			return strings.HasSuffix(got.streams[capture.Primary], ".\n") && strings.HasSuffix(got.streams[capture.Backup], ".\n")
		}

		until := w.capture(s.Name, "")
		older := dial()
		ask(older)
		check(until(hasAnswers), older, false)

		until = w.capture(s.Name, older.LocalAddr().String())
		ask(dial())
		ask(older)
		check(until(hasAnswers), older, true)

		until = w.capture(s.Name, "")
		short := dial()
		ask(short, "Connection: close")
		w.no(short.Close())
		check(until(hasAnswers), short, false)
	}
	w.no(w.logged("comparison began", "service=tls", "uid=0"))
	if w.logged(secret) == nil {
		t.Error("the gateway has logged payload")
	}
	w.checkNoErrors()
}
