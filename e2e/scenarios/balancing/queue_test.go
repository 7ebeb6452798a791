package balancing

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// waitQueued waits until so many clients are in the queue of a service.
func waitQueued(w *world.World, service string, want int) {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, "the queue of "+service, func(st admin.Status) error {
		for _, s := range st.Services {
			if s.Name == service && s.Queued != want {
				return fmt.Errorf("it has %d clients, want %d", s.Queued, want)
			}
		}
		return nil
	}))
}

// TestQueues lets clients of each kind wait through a reload, which makes room for one more. The tests of proxy/dataplane/datapath
// have the details.
func TestQueues(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7000))
	keys, err := rig.NewSSHKeys(t.TempDir())
	w.Must(err)
	_, err = rig.StartSSHD(w.Ctx, w.Lab.Host("s1"), keys, "")
	w.Must(err)
	site := w.NewSite("site")
	config := func(maxconn int) (c rig.Config) {
		add := func(name, port, server, extra string) {
			c.Services = append(c.Services, rig.Service{
				Name: name, Ports: port, IPv6: name == "ip6", Servers: []string{server},
				Extra:      "legs: 1\nmaxqueue: 3\nqueue_timeout: 2m\n" + extra,
				ServerKeys: map[string]string{"s1": fmt.Sprint("maxconn: ", maxconn), "s2": fmt.Sprint("maxconn: ", maxconn)},
			})
		}
		add("ip6", "7001", "s1:7000", "")
		add("tls", "7002", "s2:7000", site.Termination())
		add("ssh", "22", "s1", fmt.Sprintf("ssh: {host_keys: [%s], login_key: %s}", keys.Host.File, keys.Login.File))
		return c
	}
	w.MustStart(config(1))

	type result struct {
		conn *rig.Conn
		err  error
	}
	sayHello := func(c *rig.Conn) error { return c.Ask("say hello", "hello") }
	kinds := map[string]struct {
		to    netip.AddrPort
		greet func(*rig.Conn) error
	}{
		"ip6": {netip.AddrPortFrom(lab.VIP6, 7001), sayHello},
		"tls": {netip.AddrPortFrom(lab.VIP4, 7002), func(c *rig.Conn) error {
			if err := c.Encrypt(site); err != nil {
				return err
			}
			return sayHello(c)
		}},
		"ssh": {netip.AddrPortFrom(lab.VIP4, 22), func(c *rig.Conn) error {
			_, _, _, err := ssh.NewClientConn(c, "gateway:22", keys.ClientConfig())
			return err
		}},
	}
	begin := func(service string) <-chan result {
		done := make(chan result, 1)
		go func() {
			c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), kinds[service].to)
			if err == nil {
				t.Cleanup(func() { _ = c.Close() })
				err = kinds[service].greet(c)
			}
			done <- result{c, err}
		}()
		return done
	}
	lines := map[string][]<-chan result{}
	for service := range kinds {
		w.Must((<-begin(service)).err)
		for length := 1; length <= 3; length++ {
			lines[service] = append(lines[service], begin(service))
			waitQueued(w, service, length)
		}
	}
	if refused := <-begin("ip6"); !errors.Is(refused.err, unix.ECONNREFUSED) {
		t.Errorf("a client beyond maxqueue has got %v", refused.err)
	}
	if refused := <-begin("tls"); !errors.Is(refused.err, unix.ECONNRESET) {
		t.Errorf("a client of the worker beyond maxqueue has got %v", refused.err)
	}
	w.WaitFinding(status.MaxConn, "maxqueue")

	// No retransmission may help, or overtake while no daemon runs.
	const dropSYNs = `table inet silent { chain out { type filter hook output priority 0; %s tcp flags syn / syn,ack drop; }; }`
	_, err = w.Lab.Host(world.ClientHost).Run(w.Ctx, "nft", fmt.Sprintf(dropSYNs, ""))
	w.Must(err)
	_, err = w.Lab.Host("g1").Run(w.Ctx, "nft", fmt.Sprintf(dropSYNs, "ip daddr 127.77.0.1"))
	w.Must(err)
	w.Reload(config(2))
	for _, line := range lines {
		for _, next := range line {
			served := <-next
			w.Must(served.err)
			w.Must(served.conn.Close())
		}
	}
}

// TestQueueLikeHAProxy lets 50 clients share ten places, behind the gateway and behind HAProxy. Both work at the same time, so
// that a busy machine slows both.
func TestQueueLikeHAProxy(t *testing.T) {
	labtest.NeedTiming(t)
	const port, clients, work, duration = 7000, 50, 50 * time.Millisecond, 15 * time.Second
	w := world.New(t, lab.Options{}, "g2")
	w.Serve(world.TestServer(port))
	five := map[string]string{"s1": "maxconn: 5", "s2": "maxconn: 5"}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: fmt.Sprint(port), Extra: "legs: 1", ServerKeys: five}}})
	control := w.Lab.Host("g2")
	_, err := rig.StartHAProxyWith(w.Ctx, control, "  default-server maxconn 5\n", []int{port}, w.Lab.Host("s1"), w.Lab.Host("s2"))
	w.Must(err)

	// visit returns how long a client has waited for its first response.
	visit := func(to netip.Addr) (time.Duration, error) {
		began := time.Now()
		c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(to, port))
		if err != nil {
			return 0, err
		}
		err = c.Ask("say hello", "hello")
		waited := time.Since(began)
		time.Sleep(work)
		return waited, errors.Join(err, c.Close())
	}
	var mu sync.Mutex
	var all sync.WaitGroup
	waits, end := map[netip.Addr][]time.Duration{}, time.Now().Add(duration)
	for _, to := range slices.Repeat([]netip.Addr{lab.VIP4, control.Addr4()}, clients) {
		all.Go(func() {
			for time.Now().Before(end) {
				waited, err := visit(to)
				if err != nil {
					t.Errorf("a client of %v: %v", to, err)
					return
				}
				mu.Lock()
				waits[to] = append(waits[to], waited)
				mu.Unlock()
			}
		})
	}
	all.Wait()
	if t.Failed() {
		return
	}
	own, theirs := waits[lab.VIP4], waits[control.Addr4()]
	ratio := float64(slices.Max(own)) / float64(slices.Max(theirs))
	t.Logf("the longest of %d waits is %v; behind HAProxy, of %d, %v; ratio %.2f",
		len(own), slices.Max(own), len(theirs), slices.Max(theirs), ratio)
	if ratio > 3 {
		t.Error("a client has waited more than three times as long as behind HAProxy")
	}
}
