package resume

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/status"
)

// TestStatusWithResume asks what each kind of connection with one leg risks, kills their server, and compares.
func TestStatusWithResume(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	site := filepath.Join(w.Lab.Dir, "site")
	w.Must(os.MkdirAll(site, 0o755))
	w.Must(world.Bulk.WriteFile(filepath.Join(site, "bulk")))
	serveSite := func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartNginx(ctx, h, site, `
			location /order { return 200 "thank you\n"; }
			location /slow { limit_rate 1; return 200 "thank you\n"; }
			location /events { default_type text/event-stream; alias `+site+`/bulk; }`)
	}
	w.Serve(serveSite)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "web", Ports: "80", Extra: "protocol: http\nbalance: source"}}})
	idle, download, order, events := w.Dial(lab.VIP4, 80), w.Dial(lab.VIP4, 80), w.Dial(lab.VIP4, 80), w.Dial(lab.VIP4, 80)

	w.Submit(idle, "POST", "order")
	first := w.AwaitStatusOf(idle, "rest", func(c status.Connection) bool { return c.Resumes == "between requests" })
	file, err := download.Get("/bulk") // the client reads the body later
	w.Must(err)
	w.AwaitStatusOf(download, "a safe request", func(c status.Connection) bool {
		return c.Resumes == "safe request, if the other server sends the same bytes"
	})
	_, err = io.WriteString(order, "POST /slow HTTP/1.1\r\nHost: shop\r\nContent-Length: 0\r\n\r\n")
	w.Must(err)
	w.AwaitStatusOf(order, "an unsafe request", func(c status.Connection) bool { return c.Risk == inventory.UnsafeRequest })
	_, err = events.Get("/events")
	w.Must(err)
	w.AwaitStatusOf(events, "an event stream", func(c status.Connection) bool { return c.Risk == inventory.NeedsTwoLegs })
	w.WaitFinding(status.StreamsWithOneLeg, "only if both servers send the same bytes")
	w.Must(events.Close())
	w.Until("two of three protected connections", func() error {
		if web := w.Service("web"); web.Connections != 3 || web.ProtectedConnections != 2 || !web.Protected {
			return fmt.Errorf("the service is %+v", web)
		}
		return nil
	})
	w.Refused("3 are cut off from it", "server", "maint", first.Primary)

	w.Must(w.Servers[first.Primary].Kill())
	hasMoved := func(c status.Connection) bool { return c.Primary != first.Primary && c.Risk == inventory.NoOtherServer }
	w.AwaitStatusOf(idle, "the end of its leg", hasMoved)
	// The dead program's kernel still has bytes for the client, and sends its FIN only after these. So the client must read on.
	var beginning bytes.Buffer
	_, err = io.CopyN(&beginning, file.Body, world.Bulk.Size/2)
	w.Must(err)
	w.AwaitStatusOf(download, "its move to the last server", hasMoved)
	w.ServeOn(first.Primary, serveSite)
	w.Operate("server", "ready", first.Primary, "--timeout", "10s") // it must not wait for the download
	w.Must(world.Bulk.Check(io.MultiReader(&beginning, file.Body)))
	w.Submit(idle, "POST", "order")
	_, _ = io.Copy(io.Discard, order) // it ends with the server's FIN or RST
	w.Must(order.Close())
	want := status.FailureCounts{SavedRequests: 1, FailedConnections: 1}
	w.Until("the outcomes", func() error {
		st, err := w.Gateway.Admin.Status(w.Ctx)
		w.Must(err)
		for _, server := range st.Servers {
			if server.Name == first.Primary && server.FailureCounts == want && st.Services[0].FailureCounts == want {
				return nil
			}
		}
		return fmt.Errorf("the status has %+v and %+v", st.Services, st.Servers)
	})
}

// TestMaintWithResume checks that maint does to a download what it has announced: it resets it, unless another server continues it.
func TestMaintWithResume(t *testing.T) {
	t.Parallel()
	v := newFixture(t, oneServer)
	differing := v.another()
	same, other := &fileRequest{}, &fileRequest{query: "invert=0"}
	differing.download(other)
	server := v.download(same)
	out, err := v.Gateway.Command(v.Ctx, "server", "maint", server)
	if err == nil || !strings.Contains(out, "2 are cut off from it") || !strings.Contains(out, "sttcp server drain svc/"+server) {
		t.Fatalf("maint without --yes: %s (%v)", out, err)
	}
	v.readPart(same)
	v.Operate("server", "maint", server, "--yes")
	differing.checkResult(other, reset)
	v.checkResult(same, theFile)
}
