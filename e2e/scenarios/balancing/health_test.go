package balancing

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// TestHealthPort checks that the health checks use health.port, and clients the service's port.
func TestHealthPort(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(world.EchoPort))
	check := world.TestServer(world.EchoPort + 1)
	for _, name := range []string{"s1", "s2"} {
		_, err := check(w.Ctx, w.Lab.Host(name))
		w.Must(err)
	}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "echo", Ports: fmt.Sprint(world.EchoPort), Extra: fmt.Sprintf("health: {port: %d}", world.EchoPort+1)}}})
	w.Must(w.Dial(lab.VIP4, world.EchoPort).Ask("say hello", "hello"))
	w.Must(w.Lab.Host("s1").KillAll())
	w.ServeOn("s1", world.TestServer(world.EchoPort))
	w.WaitStates("s1 down, s2 up")
	_, err := check(w.Ctx, w.Lab.Host("s1"))
	w.Must(err)
	w.WaitStates("s1 up, s2 up")
}

// TestDeadApplicationBehindProxy lets nginx answer as it does without its application: with 502.
func TestDeadApplicationBehindProxy(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	site := w.NewSite("site")
	w.Serve(func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartNginx(ctx, h, w.Lab.Dir, site.Nginx()+fmt.Sprintf("if (-f %s) { return 502; } return 500;", h.File("dead")))
	})
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "plain", Ports: "80", Extra: "protocol: http"},
		{Name: "encrypted", Ports: "443", Extra: "protocol: http\n" + site.TerminationTo(site)},
	}})
	w.WaitStates("s1 up, s2 up, s1 up, s2 up")
	dead := w.Lab.Host("s1").File("dead")
	w.Must(os.WriteFile(dead, nil, 0o644))
	w.WaitStates("s1 down, s2 up, s1 down, s2 up")
	w.Must(os.Remove(dead))
	w.WaitStates("s1 up, s2 up, s1 up, s2 up")
}

const pagePort = 8008

// page is a server's status page. It answers 200 or 503.
type page struct {
	passes atomic.Pointer[func(from netip.Addr) bool] // may block
	checks atomic.Int32                               // number of responses to the virtual IP
}

func (p *page) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	from := netip.MustParseAddrPort(r.RemoteAddr).Addr()
	if !(*p.passes.Load())(from) || r.URL.Path != "/up" {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	if from == lab.VIP4 {
		p.checks.Add(1)
	}
}

func (p *page) set(passes func(from netip.Addr) bool) { p.passes.Store(&passes) }

func always(netip.Addr) bool { return true }

func never(netip.Addr) bool { return false }

// servePage starts a test server and a status page on a host.
func servePage(w *world.World, host string, passes func(from netip.Addr) bool) *page {
	w.Helper()
	w.ServeOn(host, world.TestServer(world.EchoPort))
	p := &page{}
	p.set(passes)
	server := &http.Server{Handler: p}
	w.Cleanup(func() { _ = server.Close() })
	w.Must(w.Lab.Host(host).Do(func() error {
		listener, err := net.Listen("tcp4", fmt.Sprintf(":%d", pagePort))
		if err == nil {
			go server.Serve(listener)
		}
		return err
	}))
	return p
}

// pagedService returns a service whose health checks ask the status pages.
func pagedService(healthKeys string, keys ...string) rig.Service {
	health := fmt.Sprintf("health: {port: %d, http: {path: /up}, %s}", pagePort, healthKeys)
	return rig.Service{Name: "echo", Ports: fmt.Sprint(world.EchoPort), Extra: strings.Join(append(keys, health), "\n")}
}

// whoAnswers is answered by each test server with its name.
const whoAnswers = "@s1 say s1\n@s2 say s2\n@s3 say s3"

// servedBy returns the names of the servers that some new clients get, and "nobody" if one is refused.
func servedBy(w *world.World) string {
	w.Helper()
	names := map[string]bool{}
	for range 6 {
		c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, world.EchoPort))
		if errors.Is(err, unix.ECONNREFUSED) {
			names["nobody"] = true
			continue
		}
		w.Must(err)
		w.Must(errors.Join(c.SetDeadline(time.Now().Add(world.Patience)), c.Send(whoAnswers)))
		name, err := c.ReadLine()
		w.Must(errors.Join(err, c.Close()))
		names[name] = true
	}
	return strings.Join(slices.Sorted(maps.Keys(names)), " ")
}

func wantServedBy(w *world.World, when, want string) {
	w.Helper()
	if got := servedBy(w); got != want {
		w.Fatalf("%s, clients are served by %s, want %s; the gateway's log: %s", when, got, want, w.Gateway.Log())
	}
}

// TestFirstChecks checks what follows from the first check of a daemon, which is the only one here.
func TestFirstChecks(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "s3")
	servePage(w, "s1", always)
	slow := servePage(w, "s2", func(netip.Addr) bool { time.Sleep(300 * time.Millisecond); return false })
	responses, letAnswer := context.WithCancel(w.Ctx)
	defer letAnswer()
	var begun atomic.Int32 // checks of s3
	servePage(w, "s3", func(netip.Addr) bool { begun.Add(1); <-responses.Done(); return true })
	c := rig.Config{Services: []rig.Service{pagedService("interval: 1h, timeout: 1h", "legs: 1")}}
	w.Must(w.Launch(c))
	w.Until("the start", func() error { return w.Logged("msg=ready") })
	wantServedBy(w, "when the gateway is ready", "s1")

	slow.set(always)
	c.Services[0].Servers = []string{"s1", "s2", "s3"}
	w.Must(w.Gateway.Configure(c))
	w.Must(w.Gateway.Signal(unix.SIGHUP))
	awaitChecks := func(checks *atomic.Int32, want int32) {
		w.Until("a further check", func() error {
			if got := checks.Load(); got < want {
				return fmt.Errorf("the server has had %d", got)
			}
			return nil
		})
	}
	awaitChecks(&begun, 1)
	wantServedBy(w, "during a reload", "s1")
	w.WaitStates("s1 up, s2 down, s3 down") // a check that does not end delays `ready` only for a time
	letAnswer()
	w.WaitStates("s1 up, s2 down, s3 up")
	wantServedBy(w, "after one passed check of the added server", "s1 s3")
	if slow.checks.Load() > 1 {
		t.Error("the reload has made a check of s2 come early")
	}

	w.Must(w.Gateway.Crash(), w.Gateway.Restart()) // this daemon does not know when the next check is due
	awaitChecks(&slow.checks, 2)
	wantServedBy(w, "after one passed check of a server that was down", "s1 s3")
	w.WaitStates("s1 up, s2 down, s3 up")
}

// TestNoServerPasses checks that clients try servers that are silent to checks, but none that has answered "no".
func TestNoServerPasses(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	first, second := servePage(w, "s1", always), servePage(w, "s2", always)
	w.MustStart(rig.Config{Services: []rig.Service{pagedService("interval: 50ms", "legs: 1")}})
	first.set(never)
	second.set(func(netip.Addr) bool { <-w.Ctx.Done(); return false })
	w.WaitStates("s1 down, s2 down")
	wantServedBy(w, "with one silent server", "s2")
	second.set(never)
	w.Must(w.Gateway.Until(w.Ctx, "an outage", func(st admin.Status) error {
		if !slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Kind == status.Outage }) {
			return fmt.Errorf("findings: %v", st.Findings)
		}
		return nil
	}))
	wantServedBy(w, "while both answer no", "nobody")
}

// TestShutdownSessions checks on_marked_down with idle connections: one with two legs fails over, and is reset when its
// second server is down too, but not during a freeze.
func TestShutdownSessions(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	first, second := servePage(w, "s1", always), servePage(w, "s2", always)
	w.MustStart(rig.Config{Services: []rig.Service{pagedService("interval: 50ms, timeout: 1m", "on_marked_down: shutdown_sessions")}})
	c := w.Dial(lab.VIP4, world.EchoPort)
	w.Must(c.Ask("say one", "one"))
	first.set(never)
	w.WaitStates("s1 down, s2 up")
	w.Must(c.Ask(whoAnswers, "s2"))

	w.Operate("service", "freeze", "echo")
	second.set(never)
	w.WaitStates("s1 down, s2 down")
	second.set(always)
	w.WaitStates("s1 down, s2 up")
	w.Operate("service", "thaw", "echo")
	w.Must(c.Ask(whoAnswers, "s2"))

	second.set(never)
	if _, err := c.ReadLine(); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the connection has got %v, want a reset", err)
	}
}

// TestLikeChecks checks that the virtual IP stays where it is if the servers refuse only the checks that come from it.
func TestLikeChecks(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	pages := []*page{servePage(w, "s1", always), servePage(w, "s2", always)}
	active, _ := w.StartPair(pagedService("interval: 50ms, rise: 1, fall: 1, timeout: 2s"))
	for _, p := range pages {
		p.set(func(from netip.Addr) bool { return from != lab.VIP4 })
	}
	w.WaitStates("s1 down, s2 down")
	enough := pages[0].checks.Load() + 50 // they take longer than the election waits before a handover
	w.Until("more checks", func() error {
		if pages[0].checks.Load() < enough {
			return errors.New("too few")
		}
		return nil
	})
	if w.Logged("handing over") == nil {
		t.Errorf("the gateway has handed over: %s", active.Log())
	}
}

// TestHealthAfterTakeover checks that a server that admits only the virtual IP is up at once, and that another stays down.
func TestHealthAfterTakeover(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "g2")
	first, second := servePage(w, "s1", always), servePage(w, "s2", always)
	_, standby := w.StartPair(pagedService("interval: 50ms, rise: 100000, timeout: 1m", "legs: 1"))
	w.WaitStates("s1 up, s2 up")
	first.set(func(from netip.Addr) bool { return from == lab.VIP4 })
	second.set(never)
	w.WaitStates("s1 up, s2 down")
	w.Must(standby.WaitStates(w.Ctx, "s1 down, s2 down"))
	second.set(always)
	w.Operate("switchover", "front4")
	w.Gateway = standby
	w.WaitStates("s1 up, s2 down")
	wantServedBy(w, "after the takeover", "s1")
}

// TestChecksCountOnAfterReload stops the daemon when a server has failed two of three checks. The next daemon needs only one more.
func TestChecksCountOnAfterReload(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	failing := servePage(w, "s1", always)
	servePage(w, "s2", always)
	w.MustStart(rig.Config{Services: []rig.Service{pagedService("interval: 10ms, timeout: 1h, fall: 3", "legs: 1")}})
	var checks atomic.Int32
	thirdHasBegun := make(chan struct{})
	failing.set(func(netip.Addr) bool {
		n := checks.Add(1)
		if n == 3 {
			close(thirdHasBegun)
		}
		if n == 3 || n > 4 {
			<-w.Ctx.Done()
		}
		return false
	})
	select {
	case <-thirdHasBegun:
	case <-w.Ctx.Done():
	}
	w.WaitStates("s1 up, s2 up")
	was, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	w.Operate("reload")
	w.WaitStates("s1 down, s2 up")
	if now, err := w.Gateway.Admin.Status(w.Ctx); err != nil || !now.Servers[1].Since.Equal(was.Servers[1].Since) {
		t.Errorf("s2 was up since %v, and is %+v, %v", was.Servers[1].Since, now.Servers, err)
	}
}

// TestChecksByTLS passes TLS through to two servers. The second one has a certificate of another authority, and answers 503 at /up.
func TestChecksByTLS(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	for host, code := range map[string]int{"s1": 200, "s2": 503} {
		site, err := rig.NewSite(w.Lab, host)
		w.Must(err)
		_, err = rig.StartNginx(w.Ctx, w.Lab.Host(host), w.Lab.Dir, fmt.Sprintf("%s location /up { return %d; }", site.Nginx(), code))
		w.Must(err)
	}
	var services []rig.Service
	for i, health := range []string{
		"tls: {verify: none}",
		"tls: {verify: none}, http: {method: GET, path: /up}",
		"tls: {ca: " + w.Lab.Dir + "/s2.pem}",
		"tls: {ca: " + w.Lab.Dir + "/s2.pem, name: other}",
	} {
		services = append(services, rig.Service{
			Name: fmt.Sprint("svc", i), Ports: fmt.Sprint(443 + i), Servers: []string{"s1:443", "s2:443"},
			Extra: "legs: 1\nhealth: {" + health + "}",
		})
	}
	w.Must(w.Launch(rig.Config{Services: services}))
	w.WaitStates("s1 up, s2 up, s1 up, s2 down, s1 down, s2 up, s1 down, s2 down")
}
