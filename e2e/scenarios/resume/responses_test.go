package resume

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// TestResponsesAreCounted sends a pipeline through each kind of HTTP service, and looks for its responses in the status.
func TestResponsesAreCounted(t *testing.T) {
	t.Parallel()
	// The application works for 30 ms before the head of the page, and all other responses wait behind the page.
	const pipeline = "GET /pages/1 HTTP/1.1\r\nHost: web\r\n\r\n" +
		"POST /file?size=1 HTTP/1.1\r\nHost: web\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\nx" +
		"GET /missing HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r"
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartWebApp)
	site := w.NewSite("web")
	services := []rig.Service{
		{Name: "one-leg"},
		{Name: "two-legs", Extra: "legs: 2"},
		{Name: "close", Extra: "session: {on_failure: close}"},
		{Name: "tls", Extra: site.Termination()},
	}
	for i := range services {
		services[i].Ports = fmt.Sprint(shopPort + i)
		services[i].Servers = world.PlainServers
		services[i].Extra += "\nprotocol: http"
	}
	w.MustStart(rig.Config{Services: services})
	for i, service := range services {
		c := w.Dial(lab.VIP4, shopPort+i)
		if service.Name == "tls" {
			w.Must(c.Encrypt(site))
		}
		w.Must(c.Send(pipeline))
		var responder string
		for range 4 { // with 100 Continue
			response, err := http.ReadResponse(c.Reader, nil)
			w.Must(err)
			_, err = io.Copy(io.Discard, response.Body)
			w.Must(err)
			responder += response.Header.Get("X-Server")
		}
		w.Must(c.Close())
		awaitResponses(w, service.Name, responder[:len("s1")], map[string]uint64{"2xx": 2, "4xx": 1})
		got := w.Service(service.Name).Responses // the time counts for the backup if that was slower
		if got.Within["0.025"] != 0 || got.Within["30"] != 3 {
			t.Errorf("%s: the times are %v, want three above 25 ms", service.Name, got.Within)
		}
	}
}

// TestResumedResponseCountsOnce checks that a response counts for the server that has sent its head, and not for its successor.
func TestResumedResponseCountsOnce(t *testing.T) {
	t.Parallel()
	v := newFixture(t, "")
	r := &fileRequest{}
	first := v.download(r)
	v.Must(v.Servers[first].Kill())
	v.checkResult(r, theFile)
	_, err := v.conn.Get("/missing")
	v.Must(err)
	awaitResponses(v.World, "svc", rig.OtherServer(first), map[string]uint64{"4xx": 1})
	awaitResponses(v.World, "svc", first, map[string]uint64{"2xx": 1})
	if sum := v.Service("svc").Responses; sum.Within[status.AnyTime] != 2 {
		t.Errorf("the service has %+v, want two responses", sum)
	}
}

// awaitResponses waits until a server has exactly these responses by class.
func awaitResponses(w *world.World, service, server string, want map[string]uint64) {
	w.Helper()
	var got *status.ResponseCounts
	w.Until(fmt.Sprintf("the responses %v of %s/%s", want, service, server), func() error {
		servers, err := w.Gateway.Admin.Servers(w.Ctx)
		w.Must(err)
		for _, s := range servers {
			if s.Service == service && s.Name == server {
				got = s.Responses
			}
		}
		maps.DeleteFunc(got.Classes, func(_ string, n uint64) bool { return n == 0 })
		if !maps.Equal(got.Classes, want) {
			return fmt.Errorf("the server has %v", got.Classes)
		}
		return nil
	})
}
