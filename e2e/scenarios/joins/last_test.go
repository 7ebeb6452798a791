package joins

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strconv"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestDrainWaitsForLastServer takes the primary from a connection that no server can join. The connection fails over, and then
// depends on its other server, even when the first server is back.
func TestDrainWaitsForLastServer(t *testing.T) {
	t.Parallel()
	for _, app := range []struct {
		name   string
		port   int
		keys   string
		dialog world.Dialog
	}{
		{"telnet", 23, "protocol: telnet", world.ShellDialog{}},
		{"websocket", 80, world.WebKeys, webSocketDialog{}},
	} {
		for _, fate := range []string{"killed", "drained"} {
			t.Run(app.name+" "+fate, func(t *testing.T) {
				t.Parallel()
				w := world.New(t, lab.Options{})
				w.Serve(app.dialog.Serve)
				w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: strconv.Itoa(app.port), Extra: app.keys}}})
				talk := w.Converse(w.Dial(lab.VIP4, app.port), app.dialog, world.UsualPause)
				w.WaitJoined(talk, "s1", "s2")
				if fate == "drained" {
					w.WantOutput(w.Command("server drain s1", true), "it is safe to stop")
				}
				w.Must(w.Lab.Host("s1").KillAll())
				w.GoesOn(talk)
				w.WaitLegs(talk.Conn, "s2")
				w.ServeOn("s1", app.dialog.Serve)
				w.WantOutput(w.Command("server ready s1 --timeout=1m", true), "1 connections have no backup")
				w.GoesOn(talk)
				c, err := w.Connection(talk.Conn)
				if err != nil || c.Protected || c.Unverified || w.Service("svc").ProtectedConnections != 0 {
					t.Errorf("the status promises too much: %+v, %v", c, err)
				}
				wantDrainToWait(w, talk, "s2")
			})
		}
	}
}

// wantDrainToWait checks that a drain calls the stop of a server safe only when a client has left.
func wantDrainToWait(w *world.World, talk *rig.Client, server string) {
	w.Helper()
	outcome := make(chan string, 1)
	go func() {
		out, err := w.Gateway.Command(w.Ctx, "server", "drain", server)
		outcome <- fmt.Sprint(out, err)
	}()
	w.WantOutput(w.Command("server drain --timeout=2s "+server, false), "not safe to stop")
	w.GoesOn(talk)
	if len(outcome) > 0 {
		w.Fatalf("the drain has not waited: %s", <-outcome)
	}
	w.End(talk)
	w.WantOutput(<-outcome, "it is safe to stop")
}

// webSocketDialog upgrades an HTTP connection. The server answers each message with the number of messages so far.
type webSocketDialog struct{}

const webSocketServer = `
import http.server
class Counter(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if "Upgrade" not in self.headers:
            return self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")
        self.wfile.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        count = 0
        while self.rfile.read(6):
            count += 1
            self.wfile.write(b"\x81\x08%08d" % count)
    do_HEAD = do_OPTIONS = do_GET
http.server.socket.getfqdn = str
http.server.ThreadingHTTPServer(("", 80), Counter).serve_forever()
`

func (webSocketDialog) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	p, err := h.Start("websocket", exec.Command("python3", "-c", webSocketServer))
	if err != nil {
		return nil, err
	}
	return p, h.WaitListen(ctx, 80)
}

func (webSocketDialog) Login(c *rig.Conn) error {
	if _, err := io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"); err != nil {
		return err
	}
	response, err := http.ReadResponse(c.Reader, nil)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

func (webSocketDialog) Logout(*rig.Conn) error { return nil }

func (webSocketDialog) Ask(c *rig.Conn, n int) error {
	const emptyMessage = "\x81\x80mask"
	if _, err := io.WriteString(c, emptyMessage); err != nil {
		return err
	}
	want := fmt.Sprintf("\x81\x08%08d", n)
	got := make([]byte, len(want))
	if _, err := io.ReadFull(c.Reader, got); err != nil {
		return err
	}
	if string(got) != want {
		return fmt.Errorf("got %q, want %q", got, want)
	}
	return nil
}
