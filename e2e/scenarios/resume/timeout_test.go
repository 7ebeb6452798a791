package resume

import (
	"io"
	"net"
	"net/http"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// serveOnRelease starts web servers that complete their responses when release is closed. The path says what they do before.
func serveOnRelease(w *world.World, release <-chan struct{}) {
	server := &http.Server{Handler: http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		out.Header()["Date"] = nil
		switch r.URL.Path {
		case "/":
			return
		case "/head":
			out.(http.Flusher).Flush()
		case "/large":
			_, _ = out.Write(make([]byte, exceedsBuffers))
		}
		select {
		case <-release:
			_, _ = io.Copy(io.Discard, r.Body)
		case <-w.Context().Done():
		}
	})}
	w.Cleanup(func() { _ = server.Close() })
	for _, host := range []string{"s1", "s2"} {
		w.Must(w.Lab.Host(host).Do(func() error {
			listener, err := net.Listen("tcp4", ":80")
			if err == nil {
				go server.Serve(listener)
			}
			return err
		}))
	}
}

const (
	exceedsBuffers = 32 << 20
	postOfLength   = "POST %s HTTP/1.1\r\nHost: web\r\nContent-Length: %d\r\n\r"
)

func awaitEnd(w *world.World, c *rig.Conn, reason string) {
	w.Helper()
	labtest.WaitFor(w, func() bool { return w.Logged(c.LocalAddr().String(), "end="+reason) == nil })
}

// idle_timeout spares the clients that wait for a server, and resets the clients for which the server waits.
func TestIdleTimeoutSparesWaitingClients(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		keys            string
		hasTLS, crashes bool
	}{
		"one leg":  {},
		"two legs": {keys: "legs: 2"},
		"tls":      {hasTLS: true},
		"crash":    {crashes: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := world.New(t, lab.Options{})
			release := make(chan struct{})
			serveOnRelease(w, release)
			site, keys := w.NewSite("site"), "protocol: http\nidle_timeout: 2s\n"+tc.keys
			if tc.hasTLS {
				keys += site.Termination()
			}
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "80", Extra: keys}}})
			post := func(path string, length int) *rig.Conn {
				c := w.Dial(lab.VIP4, 80)
				if tc.hasTLS {
					w.Must(c.Encrypt(site))
				}
				w.Must(c.Send(postOfLength, path, length))
				return c
			}

			upload := post("/slow", exceedsBuffers)
			go upload.Write(make([]byte, exceedsBuffers))
			waiting := []*rig.Conn{upload, post("/slow", 0), post("/head", 0)}
			answered, lacksBody, doesNotRead := post("/", 0), post("/slow", 1), post("/large", 0)
			for _, c := range []*rig.Conn{answered, lacksBody, doesNotRead} {
				awaitEnd(w, c, "idle_timeout")
			}
			if tc.crashes {
				w.Must(w.Gateway.Kill())
				w.RestartGateway("s1 up, s2 up")
			} else {
				w.Operate("reload")
			}
			awaitEnd(w, post("/", 0), "idle_timeout")

			close(release)
			for _, c := range waiting {
				response, err := http.ReadResponse(c.Reader, nil)
				w.Must(err)
				_, err = io.ReadAll(response.Body)
				w.Must(err)
			}
			if !tc.crashes { // after a crash, the daemon cannot know that these responses are complete
				for _, c := range waiting {
					awaitEnd(w, c, "idle_timeout")
				}
			}
		})
	}
}

func TestIdleTimeoutFindsVanishedClient(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	serveOnRelease(w, nil)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "80", Extra: "protocol: http\nidle_timeout: 1s"}}})
	c := w.Dial(lab.VIP4, 80)
	_, err := c.Get("/head")
	w.Must(err)
	_, err = w.Lab.Host(world.ClientHost).Unplug()
	w.Must(err)
	awaitEnd(w, c, "client_vanished")
}
