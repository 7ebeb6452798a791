package termination

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// httpsFixture is a world with HTTPS in front of servers that note the path of each request.
type httpsFixture struct {
	*world.World
	site     rig.Site
	config   rig.Config
	done     atomic.Int64 // requests that have got their response
	repeated atomic.Int64 // of these, those that have met the end of a connection
}

func newHttpsFixture(t *testing.T, voters ...string) *httpsFixture {
	e := prepareEntrance(t, voters...)
	e.MustStart(e.config)
	return e
}

// prepareEntrance is newHttpsFixture without the start of the gateways.
func prepareEntrance(t *testing.T, voters ...string) *httpsFixture {
	e := &httpsFixture{World: world.New(t, lab.Options{}, "g2")}
	e.site = e.NewSite("site")
	e.Serve(func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		const site = `access_log %s; default_type text/html; location / { return 200 "hello"; } location /download {}`
		return rig.StartNginx(ctx, h, e.Lab.Dir, fmt.Sprintf(site, h.File("requests")))
	})
	e.config = rig.Config{Voters: voters, Services: []rig.Service{
		{Name: "svc", Ports: "443", Servers: world.PlainServers, Extra: world.WebProtocol + "\nhealth: {timeout: 5s}\n" + e.site.Termination()},
	}}
	return e
}

// post sends one request, and reads its response. metEnd is true if the connection has ended in order before the first byte of that.
func (f *httpsFixture) post(c *rig.Conn, path string) (metEnd bool, err error) {
	_, _ = fmt.Fprintf(c, "POST %s HTTP/1.1\r\nHost: web\r\nContent-Length: 2\r\n\r\nhi", path) // the read reports the end
	if _, err := c.Reader.Peek(1); err != nil {
		return err == io.EOF, err
	}
	response, err := http.ReadResponse(c.Reader, nil)
	if err != nil {
		return false, err
	}
	if body, err := io.ReadAll(response.Body); string(body) != "hello" {
		return false, fmt.Errorf("%s with %q: %v", response.Status, body, err)
	}
	return false, nil
}

// keepPosting sends requests until ctx ends. As a browser does, it repeats one that has met the end of a kept-alive connection.
func (f *httpsFixture) keepPosting(ctx context.Context, id int) error {
	for n := 0; ctx.Err() == nil; {
		c, err := rig.Dial(f.Ctx, f.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, 443))
		if err != nil {
			return err
		}
		deadline, _ := f.Ctx.Deadline()
		err = errors.Join(c.SetDeadline(deadline), c.Encrypt(f.site))
		for first := n; err == nil && ctx.Err() == nil; n++ {
			var metEnd bool
			if metEnd, err = f.post(c, fmt.Sprintf("/%d-%d", id, n)); metEnd && n > first {
				f.repeated.Add(1)
				err = nil
				break
			}
			f.done.Add(1)
			time.Sleep(time.Duration(id%5) * world.UsualPause / 4)
		}
		if err = errors.Join(err, c.Close()); err != nil {
			return fmt.Errorf("client %d, request %d: %w", id, n, err)
		}
	}
	return nil
}

// keepBusy starts clients. finish ends them, and checks that no request has failed or has been executed twice.
func (f *httpsFixture) keepBusy(clients int) (finish func()) {
	ctx, cancel := context.WithCancel(f.Ctx)
	var running sync.WaitGroup
	for id := range clients {
		running.Go(func() {
			if err := f.keepPosting(ctx, id); err != nil {
				f.Error(err)
			}
		})
	}
	finish = sync.OnceFunc(func() {
		cancel()
		running.Wait()
		f.checkExecutedOnce()
	})
	f.Cleanup(finish)
	return finish
}

func (f *httpsFixture) checkExecutedOnce() {
	seen := map[string]bool{}
	for _, host := range []string{"s1", "s2"} {
		log, _ := os.ReadFile(f.Lab.Host(host).File("requests")) // a server may have got nothing
		for line := range strings.Lines(string(log)) {
			_, request, isPost := strings.Cut(line, "POST ")
			path, _, _ := strings.Cut(request, " ")
			if isPost && seen[path] {
				f.Errorf("%s was executed twice", path)
			}
			seen[path] = true
		}
	}
	f.Logf("%d requests were executed; the clients have repeated %d", len(seen), f.repeated.Load())
}

// awaitClients waits until a number of clients are connected and at work.
func (f *httpsFixture) awaitClients(clients int) {
	goal := f.done.Load() + int64(10*clients)
	f.Until("busy clients", func() error {
		if got := f.Service("svc").Connections; got < clients || f.done.Load() < goal && !f.Failed() {
			return fmt.Errorf("%d are connected", got)
		}
		return nil
	})
}

// browse makes Chromium send requests. finish ends that, and checks that none has failed.
func (f *httpsFixture) browse() (finish func()) {
	const script = `window.failures = []; window.count = 0; window.running = Promise.all([0, 1, 2].map(async id => {
		for (let n = 0; !window.isOver; n++, count++) {
			await fetch("/browser" + id + "-" + n, {method: "POST", body: "hi"}).then(r => r.text()).catch(e => failures.push(String(e)))
			await new Promise(wake => setTimeout(wake, 20 * id))
		}
	})); "started"`
	b, err := rig.StartBrowser(f.Ctx, f.Lab.Host(world.ClientHost))
	f.Must(err)
	f.Cleanup(b.Close)
	f.Must(b.Call("Security.setIgnoreCertificateErrors", rig.Params{"ignore": true}, nil))
	f.Must(b.Call("Page.navigate", rig.Params{"url": "https://" + lab.VIP4.String()}, nil))
	f.Until("the page", func() error {
		if text, err := b.Evaluate("document.body.innerText"); text != "hello" {
			return fmt.Errorf("%q, %v", text, err)
		}
		return nil
	})
	_, err = b.Evaluate(script)
	f.Must(err)
	return func() {
		result, err := b.Evaluate(`window.isOver = true; running.then(() => failures.length + " of " + count + " have failed " + failures)`)
		f.Must(err)
		if f.Log("Chromium:", result); !strings.HasPrefix(result, "0 of") {
			f.Fail()
		}
	}
}

// TestPlannedHandoverFailsNoRequest moves the virtual IP under busy HTTPS clients: by switchovers, and at last by a stop.
func TestPlannedHandoverFailsNoRequest(t *testing.T) {
	world.ParallelUnlessExhaustive(t)
	clients := labtest.Size(10, 10, 50)
	e := newHttpsFixture(t, "g1", "g2")
	finishBrowser := func() {}
	if labtest.Full() {
		finishBrowser = e.browse()
	}
	finish := e.keepBusy(clients)
	for range world.Rounds() {
		e.Roles()
		e.awaitClients(clients)
		e.Operate("switchover", "front4", "--yes")
	}
	_, standby := e.Roles()
	e.awaitClients(clients)
	e.StopGateway()
	e.Gateway = standby
	e.awaitClients(clients)
	finishBrowser()
	finish()
	if got, want := e.repeated.Load(), int64(clients*(world.Rounds()+1)); got != want {
		t.Errorf("%d connections have ended, want %d", got, want)
	}
}

// beginDownload requests a file that exceeds the client's receive buffer, so the download is in flight until finish reads the body.
func (f *httpsFixture) beginDownload(from netip.Addr, size int64) (finish func() error) {
	f.Must(os.WriteFile(filepath.Join(f.Lab.Dir, "download"), make([]byte, size), 0o644))
	response, err := f.DialTLS(f.site, from, 443).Get("/download")
	f.Must(err)
	return func() error {
		defer response.Body.Close()
		_, err := io.CopyN(io.Discard, response.Body, size)
		return err
	}
}

// beginHandover runs a handover in the background, and returns when the gateway has begun it.
func (f *httpsFixture) beginHandover(handOver func(*httpsFixture) error) (await func()) {
	result := make(chan error, 1)
	go func() { result <- handOver(f) }()
	f.Until("the start of the handover", func() error {
		if f.repeated.Load() > 0 {
			return nil
		}
		return f.Logged("the switchover is waiting for requests in flight")
	})
	return func() { f.Must(<-result) }
}

func (f *httpsFixture) switchOver() error {
	_, err := f.Gateway.Command(f.Ctx, "switchover", "front4", "--yes")
	return err
}

func (f *httpsFixture) stop() error {
	if err := f.Gateway.Signal(unix.SIGTERM); err != nil {
		return err
	}
	return f.Gateway.Wait(f.Ctx)
}

// TestHandoverServesClientsDuringDownload reads a download only after new and kept-alive clients have been served. The download would not
// survive the handover, so its last byte proves that they were served while the handover waited.
func TestHandoverServesClientsDuringDownload(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		handOver func(*httpsFixture) error
		from     netip.Addr
		size     int64
	}{
		"switchover":                 {(*httpsFixture).switchOver, lab.VIP4, 16 << 20},
		"rest in the send buffer":    {(*httpsFixture).switchOver, lab.VIP4, 200 << 10},
		"stop with other virtual IP": {(*httpsFixture).stop, lab.VIP6, 16 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			const clients = 3
			e := prepareEntrance(t, "g1", "g2")
			overIPv6 := e.config.Services[0]
			overIPv6.Name, overIPv6.IPv6 = "svc6", true
			e.config.Services = append(e.config.Services, overIPv6)
			startInTurn(e.World, e.config)
			_, standby := e.Roles()
			finish := e.keepBusy(clients)
			e.awaitClients(clients)
			finishDownload := e.beginDownload(tt.from, tt.size)
			keptAlive := e.DialTLS(e.site, lab.VIP4, 443)
			_, err := e.post(keptAlive, "/before")
			e.Must(err)

			awaitHandover := e.beginHandover(tt.handOver)
			for n := range 20 {
				if _, err := e.post(keptAlive, fmt.Sprint("/kept-alive-", n)); err != nil {
					t.Fatal("the kept-alive client:", err)
				}
				if _, err := e.post(e.DialTLS(e.site, lab.VIP4, 443), fmt.Sprint("/new-", n)); err != nil {
					t.Fatal("a new client:", err)
				}
			}
			e.Must(finishDownload())
			awaitHandover()
			e.Gateway = standby
			e.awaitClients(clients)
			finish()
		})
	}
}

// TestHandoverCutsOnlyOverdueDownload never reads its download. A slow POST that begins while the handover waits must outlast the
// handover drain, and the dismissed clients must not wait for the download again.
func TestHandoverCutsOnlyOverdueDownload(t *testing.T) {
	t.Parallel()
	const clients, limit = 3, 5 * time.Second
	e := newHttpsFixture(t, "g1", "g2")
	e.Roles()
	finish := e.keepBusy(clients)
	e.awaitClients(clients)
	e.beginDownload(lab.VIP4, 16<<20)
	began := time.Now()
	awaitHandover := e.beginHandover((*httpsFixture).switchOver)

	time.Sleep(limit / 2) // the POST's own limit then ends well after that of the download
	if e.repeated.Load() > 0 {
		t.Fatal("the clients were dismissed while the handover waited for the download")
	}
	slow := e.DialTLS(e.site, lab.VIP4, 443)
	_, err := io.WriteString(slow, "POST /slow HTTP/1.1\r\n")
	e.Must(err)
	e.Until("the dismissal", func() error {
		if got := e.repeated.Load(); got < clients {
			return fmt.Errorf("%d connections have ended", got)
		}
		return nil
	})
	dismissed := time.Now()
	_, err = io.WriteString(slow, "Host: web\r\nContent-Length: 2\r\n\r\nhi")
	e.Must(err)
	if response, err := io.ReadAll(slow.Reader); err != nil || !strings.HasSuffix(string(response), "hello") {
		t.Errorf("the slow POST has got %q and %v", response, err)
	}
	awaitHandover()
	labtest.Within(t, "the switchover", time.Since(began), limit+time.Second)
	e.Must(e.Logged("are still busy", "connections=1"))
	finish() // each client first connects to the next gateway
	labtest.Within(t, "the pause of the other clients", time.Since(dismissed), 1500*time.Millisecond)
}

// TestPreemptionFailsNoRequest lets the preferred gateway return under busy HTTPS clients.
func TestPreemptionFailsNoRequest(t *testing.T) {
	t.Parallel()
	const clients = 5
	e := newHttpsFixture(t, "g1", "g2")
	active, standby := e.Roles()
	finish := e.keepBusy(clients)
	e.awaitClients(clients)
	e.config.Extra = fmt.Sprintf("    prefer: [%s]\n    preempt: true", standby.Host.Name)
	for _, e.Gateway = range []*rig.Gateway{active, standby} {
		e.Reload(e.config)
	}
	e.Must(standby.Until(e.Ctx, "the preemption", world.IsActive(standby.Host.Name)))
	e.awaitClients(clients)
	finish()
}

// TestStopClosesRestingConnections stops the only gateway, which would wait an hour for its connections.
func TestStopClosesRestingConnections(t *testing.T) {
	t.Parallel()
	e := newHttpsFixture(t)
	e.config.Extra = "drain: 1h"
	c := e.DialTLS(e.site, lab.VIP4, 443)
	e.Reload(e.config)
	_, err := e.post(c, "/after-the-reload")
	e.Must(err)
	e.Must(e.Gateway.Signal(unix.SIGTERM))
	e.WaitExit()
	if rest, err := io.ReadAll(c); len(rest) > 0 || err != nil {
		t.Errorf("the client has got %q and %v", rest, err)
	}
}

// TestStopEndsBeforeDockerKills stops both gateways in turn with the default drain, while their clients never finish.
func TestStopEndsBeforeDockerKills(t *testing.T) {
	t.Parallel()
	e := newHttpsFixture(t, "g1", "g2")
	e.Must(world.Bulk.WriteFile(filepath.Join(e.Lab.Dir, "download")))
	for _, g := range []*rig.Gateway{e.Gateway, e.Standby()} {
		e.Gateway = g
		e.Must(g.Until(e.Ctx, "its turn", world.IsActive(g.Host.Name)))
		e.Dial(lab.VIP4, 443) // it never begins its handshake
		e.Must(e.DialTLS(e.site, lab.VIP4, 443).Send("GET /half-a-request HTTP/1.1\r"))
		_, err := e.DialTLS(e.site, lab.VIP4, 443).Get("/download") // it never reads the body
		e.Must(err)
		began := time.Now()
		e.Must(g.Signal(unix.SIGTERM))
		e.WaitExit()
		labtest.Within(t, "the stop of "+g.Host.Name, time.Since(began), 10*time.Second)
	}
}
