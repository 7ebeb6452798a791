package e2e

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/proxy/status"
	"sttcp/proxy/survey"
)

// TestStatusWithResume asks what each kind of connection with one leg risks, kills their server, and compares.
func TestStatusWithResume(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	site := filepath.Join(w.Lab.Dir, "site")
	w.Must(os.MkdirAll(site, 0o755))
	w.Must(bulk.WriteFile(filepath.Join(site, "bulk")))
	serveSite := func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartNginx(ctx, h, site, `
			location /order { return 200 "thank you\n"; }
			location /slow { limit_rate 1; return 200 "thank you\n"; }
			location /events { default_type text/event-stream; alias `+site+`/bulk; }`)
	}
	w.serve(serveSite)
	w.start(rig.Config{Services: []rig.Service{{Name: "web", Ports: "80", Extra: "protocol: http\nbalance: source"}}})
	idle, download, order, events := w.dial(lab.VIP4, 80), w.dial(lab.VIP4, 80), w.dial(lab.VIP4, 80), w.dial(lab.VIP4, 80)

	w.submit(idle, "POST", "order")
	first := w.awaitStatusOf(idle, "rest", func(c status.Connection) bool { return c.Resumes == "between requests" })
	file, err := download.Get("/bulk") // the client reads the body later
	w.Must(err)
	w.awaitStatusOf(download, "a safe request", func(c status.Connection) bool { return c.Resumes == "safe request" })
	_, err = io.WriteString(order, "POST /slow HTTP/1.1\r\nHost: shop\r\nContent-Length: 0\r\n\r\n")
	w.Must(err)
	w.awaitStatusOf(order, "an unsafe request", func(c status.Connection) bool { return c.Risk == survey.UnsafeRequest })
	_, err = events.Get("/events")
	w.Must(err)
	w.awaitStatusOf(events, "an event stream", func(c status.Connection) bool { return c.Risk == survey.NeedsTwoLegs })
	w.waitFinding(status.StreamsWithOneLeg, "both servers then execute every write")
	w.Must(events.Close())
	w.Until("two of three protected connections", func() error {
		if web := w.service("web"); web.Connections != 3 || web.ProtectedConnections != 2 || !web.Protected {
			return fmt.Errorf("the service is %+v", web)
		}
		return nil
	})
	w.refused("3 are closed, because maint moves none", "server", "maint", first.Primary)

	w.Must(w.servers[first.Primary].Kill())
	hasMoved := func(c status.Connection) bool { return c.Primary != first.Primary && c.Risk == survey.NoOtherServer }
	w.awaitStatusOf(idle, "its move to the last server", hasMoved)
	w.awaitStatusOf(download, "its move to the last server", hasMoved)
	w.serveOn(first.Primary, serveSite)
	w.operate("server", "ready", first.Primary, "--timeout", "10s") // it must not wait for the download
	w.Must(bulk.Check(file.Body))
	w.submit(idle, "POST", "order")
	_, _ = io.Copy(io.Discard, order) // it ends with the server's FIN or RST
	w.Must(order.Close())
	want := status.Outcomes{SavedRequests: 1, FailedConnections: 1}
	w.Until("the outcomes", func() error {
		st, err := w.Gateway.Admin.Status(w.Ctx)
		w.Must(err)
		for _, server := range st.Servers {
			if server.Name == first.Primary && server.Outcomes == want && st.Services[0].Outcomes == want {
				return nil
			}
		}
		return fmt.Errorf("the status has %+v and %+v", st.Services, st.Servers)
	})
}

// TestMaintWithResume checks that maint does to a download what it has announced: it resets it, and repeats nothing.
func TestMaintWithResume(t *testing.T) {
	t.Parallel()
	v := newVisitor(t, "")
	r := &fileRequest{}
	server := v.download(r)
	out, err := v.Gateway.Command(v.Ctx, "server", "maint", server)
	if err == nil || !strings.Contains(out, "1 are closed") || !strings.Contains(out, "sttcp server drain svc/"+server) {
		t.Fatalf("maint without --yes: %s (%v)", out, err)
	}
	v.readPart(r)
	v.operate("server", "maint", server, "--yes")
	v.checkResult(r, reset)
	v.checkExecutions(r, 1)
}
