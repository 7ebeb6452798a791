package reload

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/webapp"
	"sttcp/e2e/harness/world"
)

// TestReloadKeepsProtection reloads a gateway while its clients cause more taps than the ring buffer holds.
func TestReloadKeepsProtection(t *testing.T) {
	settings := world.Settings([]string{"downloads", "requests", "downloads two-legs", "downloads tls", "downloads cluster"})
	for _, s := range settings[:labtest.Size(2, len(settings), len(settings))] {
		t.Run(s.String(), func(t *testing.T) {
			own, err := rig.Program()
			labtest.Must(t, err)
			reloadAmidTaps(t, s, [2]string{own, own})
		})
	}
}

// reloadAmidTaps reloads from one build to another under eight busy clients, and then kills a server. The clients must
// survive, and the daemon must still follow their sessions.
func reloadAmidTaps(t *testing.T, s world.Setting, builds [2]string) {
	const port = 8080
	w := world.New(t, lab.Options{}, "g2")
	dial := longDialer(w, 2)
	w.Serve(rig.StartWebApp)
	w.Must(w.Lab.Host(world.ClientHost).Sysctl(fmt.Sprint("net.ipv4.tcp_rmem=4096 131072 ", clientBuffer)))
	site := w.NewSite("web")
	service := rig.Service{Name: "web", Ports: fmt.Sprint(port), Servers: world.PlainServers, Extra: world.WebProtocol}
	config := rig.Config{Program: filepath.Join(t.TempDir(), "sttcp")}
	work := chunkedDownload
	switch {
	case s.Has("two-legs"):
		service.Extra = world.WebKeys
	case s.Has("tls"):
		service.Extra += "\n" + site.Termination()
		// The clients must set the pace. With the default buffers, the worker reads up to 32 MiB ahead, which can outrun a busy daemon.
		w.Must(w.Lab.Host("g1").Sysctl("net.ipv4.tcp_rmem=4096 131072 262144", "net.ipv4.tcp_wmem=4096 16384 262144"))
	case s.Has("cluster"):
		config.Voters = []string{"g1", "g2"}
	case s.Has("requests"):
		work = chunkedPages
	}
	config.Services = []rig.Service{service}
	w.Must(os.Symlink(builds[0], config.Program))
	w.MustStart(config)

	clients := make([]*rig.Client, 8)
	for i := range clients {
		c := dial(port)
		if s.Has("tls") {
			w.Must(c.Encrypt(site))
		}
		clients[i] = rig.StartClient(func(p *rig.Progress) error { return work(c, p) })
		clients[i].Conn = c
	}
	goOn := func(parts int64) {
		w.Helper()
		goals := map[*rig.Client]int64{}
		for _, c := range clients {
			goals[c] = c.Value() + parts
		}
		for c, goal := range goals {
			w.Must(c.Reach(w.Ctx, goal))
		}
	}
	goOn(1)
	wantFollowed(w, clients, "before the reload")
	w.Must(errors.Join(os.Remove(config.Program), os.Symlink(builds[1], config.Program)))
	began := time.Now()
	w.Operate("reload")
	took := time.Since(began)
	goOn(2 * clientBuffer / part)
	t.Logf("the reload has taken %v, and the first client has paused for %v", took, clients[0].Stall(began))
	wantFollowed(w, clients, "after the reload")
	w.Must(w.Servers["s1"].Kill())
	goOn((serverBuffer + 2*clientBuffer) / part)
	w.End(clients...)
}

// wantFollowed checks that the daemon has missed no bytes of the clients' connections.
func wantFollowed(w *world.World, clients []*rig.Client, when string) {
	w.Helper()
	for _, c := range clients {
		listed, err := w.Connection(c.Conn)
		w.Must(err)
		if strings.Contains(listed.CannotJoin, "has missed") {
			w.Errorf("%s, a connection is %+v", when, listed)
		}
	}
}

const (
	part, partEvery = 50_000, 10 * time.Millisecond // a client reads 5 MB/s

	clientBuffer, serverBuffer = 1 << 20, 4 << 20 // the most that their kernels hold
)

// chunkedDownload reads and checks an endless response, until the client may end.
func chunkedDownload(c *rig.Conn, p *rig.Progress) error {
	file := webapp.File(1 << 40)
	response, err := c.Get(fmt.Sprint("/file?framing=chunks&size=", file.Size))
	if err != nil {
		return err
	}
	checker := file.Checker()
	return readParts(p, func() error {
		_, err := io.CopyN(checker, response.Body, part)
		return err
	})
}

// chunkedPages requests and checks short responses, until the client may end.
func chunkedPages(c *rig.Conn, p *rig.Progress) error {
	return readParts(p, func() error { return fetchChunked(c) })
}

func fetchChunked(c *rig.Conn) error {
	response, err := c.Get(fmt.Sprint("/file?framing=chunks&size=", part))
	if err != nil {
		return err
	}
	return errors.Join(webapp.File(part).Check(response.Body), response.Body.Close())
}

func readParts(p *rig.Progress, read func() error) error {
	pace := time.NewTicker(partEvery)
	defer pace.Stop()
	for ending := p.Ending(1); !ending.Over(); <-pace.C {
		if err := read(); err != nil {
			return fmt.Errorf("part %d: %w", p.Value(), err)
		}
		p.Add(1)
	}
	return nil
}

// TestLostEndsLeaveNoSessions ends more connections than the ring buffer can report while the daemon is stopped.
func TestLostEndsLeaveNoSessions(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(statelessPort))
	const keys = "legs: 1\nsession: {replay: nothing, framing: lines}"
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "lines", Ports: fmt.Sprint(statelessPort), Extra: keys}}})
	ending, remaining := w.Dial(lab.VIP4, statelessPort), w.Dial(lab.VIP4, statelessPort)
	w.Echoes(ending)
	w.Echoes(remaining)
	waitSessions(w, "lines", 2)

	w.Must(w.Gateway.Signal(unix.SIGSTOP))
	word := strings.Repeat("x", 20_000)
	for range 2000 { // the first lines fill the client's quota for taps, and the later ends fill the rest
		c := w.Dial(lab.VIP4, statelessPort)
		w.Must(errors.Join(c.Ask("say "+word, word), c.HangUp()))
	}
	w.Must(errors.Join(ending.HangUp(), w.Gateway.Signal(unix.SIGCONT)))
	w.Must(w.Gateway.Until(w.Ctx, "lost ends", func(s admin.Status) error {
		if s.Plane.EndsLost == 0 {
			return errors.New("the ring buffer has had room for all ends")
		}
		return nil
	}))
	waitSessions(w, "lines", 1)
}

// waitSessions waits until the daemon follows a number of connections of a service.
func waitSessions(w *world.World, service string, want int) {
	w.Helper()
	w.Until(fmt.Sprint(want, " sessions"), func() error {
		if got := w.Service(service).Joins.Sessions; got != want {
			return fmt.Errorf("the daemon has %d sessions", got)
		}
		return nil
	})
}
