package proof

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/support/wait"
)

const slowBy = 90 * time.Millisecond

// serveSlowly starts web servers that wait for slowBy each time that the path names them. The response to /endless has no end.
func serveSlowly(w *world.World) {
	for _, name := range []string{"s1", "s2"} {
		server := &http.Server{Handler: http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
			out.Header()["Date"] = nil
			time.Sleep(slowBy * time.Duration(strings.Count(r.URL.Path, name)))
			if strings.Contains(r.URL.Path, "masked") {
				out.Header().Set("Date", "Fri, 01 Jan 2027 00:00:0"+name[1:]+" GMT")
			}
			for r.URL.Path == "/endless" && r.Context().Err() == nil {
				_, _ = out.Write(make([]byte, 32<<10))
			}
		})}
		w.Must(w.Lab.Host(name).Do(func() error {
			listener, err := net.Listen("tcp4", ":80")
			if err == nil {
				go func() { _ = server.Serve(listener) }()
			}
			return err
		}))
		w.Cleanup(func() { _ = server.Close() })
	}
}

// slowServers returns the servers that findings call slow, by service.
func slowServers(w *world.World) map[string]string {
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	slow := map[string]string{}
	for _, f := range st.Findings {
		if _, rest, _ := strings.Cut(f.Text, ": server "); f.Kind == status.SlowServer {
			slow[f.Service] += strings.Fields(rest)[0]
		}
	}
	return slow
}

// TestSlowServerIsNamed keeps one connection to each service busy. The status, the counters and the log must name only the slow servers.
func TestSlowServerIsNamed(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	site := w.NewSite("site")
	serveSlowly(w)
	const patient = "\nlag: {hold: 2s}"
	cases := []struct{ name, keys, path, slow string }{
		{"backup", "protocol: tcp" + patient, "/s2", "s2"},
		{"primary", "protocol: tcp" + patient, "/s1", "s1"},
		{"http", "protocol: http\nlegs: 2" + patient, "/s2/masked", "s2"},
		{"tls", site.Termination() + patient, "/s2", "s2"},
		{"stateful", world.Stateful, "/s2", "s2"},
		{"equal", "protocol: tcp" + patient, "/s1/s2", ""},
		{"open-gate", "lag: {hold: 0s}", "/s2", ""},
		{"slow-client", "protocol: tcp" + patient, "/endless", ""},
	}
	var config rig.Config
	for i, tt := range cases {
		config.Services = append(config.Services, rig.Service{Name: tt.name, Ports: fmt.Sprint(80 + i), Servers: world.PlainServers, Extra: tt.keys})
	}
	w.MustStart(config)
	conns, want := map[string]*rig.Conn{}, map[string]string{}
	for i, tt := range cases {
		conns[tt.name] = w.Dial(lab.VIP4, 80+i)
		if tt.slow != "" {
			want[tt.name] = tt.slow
		}
	}
	w.Must(conns["tls"].Encrypt(site))
	w.Must(conns["slow-client"].Send("GET /endless HTTP/1.1\r\nHost: shop\r\n\r\n"))
	const rounds = 80
	for range rounds {
		w.ForAll(len(cases), func(i int) (err error) {
			if c := conns[cases[i].name]; cases[i].path == "/endless" {
				_, err = io.CopyN(io.Discard, c.Reader, 100_000)
			} else {
				_, err = c.Get(cases[i].path)
			}
			return err
		})
	}
	if got := slowServers(w); !maps.Equal(got, want) {
		t.Errorf("the slow servers are %v, want %v", got, want)
	}
	st, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	const much = rounds * slowBy / 2
	for _, s := range st.Servers {
		isSlow := want[s.Service] == s.Name
		t.Logf("clients have waited %.3f s for %s/%s", s.WaitSeconds, s.Service, s.Name)
		if isCharged := s.WaitSeconds > much.Seconds(); isCharged != isSlow {
			t.Errorf("%s/%s is charged with the waits: %t", s.Service, s.Name, isCharged)
		}
		if s.Service == "http" && isSlow != (s.Responses.Seconds > much.Seconds()) {
			t.Errorf("the response times of %s sum up to %.1f s", s.Name, s.Responses.Seconds)
		}
	}
	w.Until("the end of the findings", func() error {
		if slow := slowServers(w); len(slow) > 0 {
			return fmt.Errorf("the slow servers are %v", slow)
		}
		return nil
	})
	for _, tt := range cases {
		if tt.slow != "" {
			_, err := conns[tt.name].Get(strings.Repeat(tt.path, 8)) // longer than any pause of a busy machine
			w.Must(err)
			w.CloseAndCheckLine(conns[tt.name], "waited_for="+tt.slow)
		}
	}
}

// TestUnawaitedBackupIsNamed has a backup that is always later than lag.hold, but never reaches lag.limit.
func TestUnawaitedBackupIsNamed(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	serveSlowly(w)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "late", Ports: "80", Extra: "protocol: tcp\nlag: {hold: 50ms, limit: 1m}"}}})
	c := w.Dial(lab.VIP4, 80)
	w.Until("the finding", func() error {
		_, err := c.Get("/s2/s2/s2/s2")
		w.Must(err)
		time.Sleep(3 * slowBy) // the client's pace
		if slow := slowServers(w); slow["late"] != "s2" {
			return fmt.Errorf("the slow servers are %v", slow)
		}
		return nil
	})
}

// TestLaggingBackupIsNamed has a client that is never idle for lag.hold, so the primary has always just responded when a late
// response of the backup arrives. The backup of the other service is as fast as its primary.
func TestLaggingBackupIsNamed(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	serveSlowly(w)
	const keys = "protocol: tcp\nlag: {limit: 1m}"
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "lagging", Ports: "80", Servers: world.PlainServers, Extra: keys},
		{Name: "equal", Ports: "81", Servers: world.PlainServers, Extra: keys},
	}})
	lagging, equal := w.Dial(lab.VIP4, 80), w.Dial(lab.VIP4, 81)
	ctx, stop := context.WithCancel(w.Ctx)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	for c, path := range map[*rig.Conn]string{lagging: "/s2/s2/s2/s2", equal: "/"} {
		clients.Go(func() {
			for wait.Sleep(ctx, 5*time.Millisecond) {
				if _, err := c.Get(path); err != nil {
					t.Errorf("GET %s: %v", path, err)
					return
				}
			}
		})
	}
	w.WaitFinding(status.SlowServer, "service lagging: server s2 is slow")
	if got := slowServers(w); len(got) != 1 {
		t.Errorf("the slow servers are %v", got)
	}
}
