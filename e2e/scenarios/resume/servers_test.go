package resume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
)

const (
	poolSize  = 16                     // clients of each proxy, with and without TLS
	poolPause = 400 * time.Millisecond // average time between a response and the client's next request
	// settlingTime is how long after its return a server must have its share of the requests.
	settlingTime = 5 * time.Second
	tlsPort      = 8443 // of both proxies
)

// webServer is a program with the configuration that Debian gives it. Its application in testdata responds to /?NUMBER with the
// number, and with its host's name in X-Server, which the gateway masks. A POST also appends the number to /run/orders.
type webServer struct {
	name   string
	script string      // starts the program in the foreground
	stop   unix.Signal // what `systemctl stop` sends
	// sampleSize is the number of each client's responses that checkShares counts. One response shows a client's server, unless
	// the program closes each connection, so that each request is balanced anew.
	sampleSize int
}

var webServers = []webServer{
	{"nginx", "mount -t tmpfs tmpfs /etc/nginx/sites-enabled; cp shop.nginx /etc/nginx/sites-enabled; exec nginx -g 'daemon off;'", unix.SIGQUIT, 1},
	{"Apache", "mount --bind . /var/www/html; . /etc/apache2/envvars; exec apache2 -DFOREGROUND", unix.SIGWINCH, 1},
	{"gunicorn", "exec gunicorn --bind :80 shop", unix.SIGTERM, 8},
	{"Node", "exec node shop.js", unix.SIGTERM, 1},
}

// start is a world.StartServer. The program gets directories of its own, so that it can use the machine's configuration.
func (s webServer) start(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	const machine = `hostname "$0"
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/log
mkdir -p /run/apache2 /run/lock/apache2 /var/log/apache2 /var/log/nginx
echo "127.0.0.1 localhost $0.example.org $0" >/run/hosts
mount --bind /run/hosts /etc/hosts
touch "$1" /run/orders
mount --bind "$1" /run/orders
cp -r testdata /run/shop
chmod -R a+rwX /run/orders /run/shop
cd /run/shop
`
	p, err := h.Start(s.name, exec.Command("unshare", "--mount", "--uts", "sh", "-ec", machine+s.script, h.Name, ordersFile(h.Lab)))
	if err != nil {
		return nil, err
	}
	return p, h.WaitListen(ctx, 80)
}

// ordersFile has a line for each write that any server has executed.
func ordersFile(l *lab.Lab) string { return l.Dir + "/orders" }

// TestCommonWebServers takes common web servers through rolling restarts and kills, under clients that keep their connections alive
// and never retry. As many clients use HAProxy at the same time. No write may run twice, a rolling restart may fail no request,
// the kills may fail no more GETs than behind HAProxy, and a server that has returned must get its share of the requests.
func TestCommonWebServers(t *testing.T) {
	t.Parallel()
	for _, server := range webServers {
		t.Run(server.name, func(t *testing.T) {
			t.Parallel()
			f := newWebServerFixture(t, server)
			for range world.Rounds() {
				f.restart("s1")
				f.restart("s2")
				f.checkShares("a rolling restart")
			}
			f.checkFailures("rolling restarts", func(gateway, _ *clientResults) bool { return gateway.failed(readPage)+gateway.failed(writeOrder) == 0 })
			for round := range world.Rounds() {
				f.kill([]string{"s1", "s2"}[round%2])
				f.checkShares("a kill")
			}
			f.checkFailures("kills", func(gateway, haproxy *clientResults) bool {
				return gateway.failed(readPage) <= haproxy.failed(readPage)
			})
			f.close()
			f.checkWrites()
		})
	}
}

// haproxyForFarm continues haproxyAtItsBest. No server hangs here, and with the short timeouts HAProxy would give up on an Apache
// that is still starting its workers.
const haproxyForFarm = `  timeout server 20s
  timeout check 20s
global
  stats socket %s level admin
`

// webServerFixture is a shop with real web servers. Both proxies serve it with and without TLS.
type webServerFixture struct {
	*shop
	server    webServer
	entrances []*frontend
}

// frontend is a port of both proxies, and what their clients have seen there.
type frontend struct {
	name string
	port uint16
	site *rig.Site // nil: the clients do not encrypt

	gateway, haproxy clientResults
	sample           sample
	shares           []int // of s1 after each return, in percent
}

func newWebServerFixture(t *testing.T, server webServer) *webServerFixture {
	t.Helper()
	f := &webServerFixture{shop: &shop{World: world.New(t, lab.Options{}, "haproxy")}, server: server}
	if !labtest.Full() {
		f.T = labtest.Limit(t, 2*world.Patience) // Apache needs many seconds to stop, and to start its workers
	}
	site := f.NewSite("shop")
	f.entrances = []*frontend{{name: "plain", port: shopPort}, {name: "TLS", port: tlsPort, site: &site}}
	f.Serve(server.start)
	f.MustStart(rig.Config{Services: []rig.Service{
		{Name: "plain", Ports: fmt.Sprint(shopPort), Servers: world.PlainServers, Extra: world.WebProtocol},
		{Name: "tls", Ports: fmt.Sprint(tlsPort), Servers: world.PlainServers, Extra: world.WebProtocol + "\n" + site.Termination()},
	}})
	binds := fmt.Sprintf("bind :%d\n  %s", shopPort, site.HAProxyBind(tlsPort))
	sections := fmt.Sprintf(haproxyAtItsBest+haproxyForFarm, binds, f.haproxySocket())
	var err error
	f.haproxy, err = rig.StartHAProxyWith(f.Ctx, f.Lab.Host("haproxy"), sections, []int{80})
	f.Must(err)
	f.openPools(labtest.Seed(t))
	return f
}

// openPools starts the clients.
func (f *webServerFixture) openPools(seed uint64) {
	ctx, stop := context.WithCancel(f.Ctx)
	var running sync.WaitGroup
	add := func(e *frontend, proxy netip.Addr, l *clientResults) {
		i := len(f.clients)
		c := &shopClient{
			shop: f.shop, proxy: proxy, port: e.port, site: e.site, clientResults: l, random: rand.New(rand.NewPCG(seed, uint64(i))), lastOrder: i * 1e6,
		}
		f.clients = append(f.clients, c)
		running.Go(func() { pooledClient{c, e}.run(ctx) })
	}
	for _, e := range f.entrances {
		for range poolSize {
			add(e, lab.VIP4, &e.gateway)
			add(e, f.Lab.Host("haproxy").Addr4(), &e.haproxy)
		}
	}
	f.close = func() {
		stop()
		running.Wait()
	}
	f.Cleanup(f.close)
	f.waitClients("the first requests", anyKind)
	f.waitClients("the first responses", anyKind)
}

func (f *webServerFixture) haproxySocket() string { return f.Lab.Host("haproxy").File("socket") }

// setAtHAProxy sets a server's state. With maint, HAProxy lets the requests in flight finish.
func (f *webServerFixture) setAtHAProxy(host, state string) {
	f.Helper()
	c, err := net.Dial("unix", f.haproxySocket())
	f.Must(err)
	defer c.Close()
	_, err = fmt.Fprintf(c, "set server shop/%s state %s\n", host, state)
	f.Must(err)
	complaint, err := io.ReadAll(c)
	f.Must(err)
	if strings.TrimSpace(string(complaint)) != "" {
		f.Fatalf("HAProxy refuses the state %s: %s", state, complaint)
	}
}

// restart drains a server at both proxies, restarts it, and makes it ready. The server stops as soon as the gateway calls that safe.
func (f *webServerFixture) restart(host string) {
	f.Helper()
	f.setAtHAProxy(host, "maint")
	f.waitClients("the requests in flight at HAProxy", anyKind)
	f.Operate("server", "drain", host)
	f.Must(f.Servers[host].Signal(f.server.stop))
	_ = f.Servers[host].Wait(f.Ctx) // Node's exit status is the signal
	f.Must(f.Ctx.Err(), f.Lab.Host(host).KillAll())
	f.ServeOn(host, f.server.start)
	f.setAtHAProxy(host, "ready")
	f.Operate("server", "ready", host)
	f.Must(f.WaitUp(f.Ctx))
}

// kill kills a server, and starts it again when both proxies have noticed.
func (f *webServerFixture) kill(host string) {
	f.Helper()
	f.waitHAProxy(rig.OtherServer(host), "UP")
	repair := f.Cause(rig.Killed, f.Lab.Host(host))
	f.WaitUnhealthy(host)
	f.waitHAProxy(host, "DOWN")
	f.waitClients("the requests in flight", anyKind)
	repair()
	f.Must(f.WaitUp(f.Ctx))
}

// checkShares checks that each server has 40 to 60 % of the gateway's requests, from settlingTime after a return.
func (f *webServerFixture) checkShares(after string) {
	f.Helper()
	time.Sleep(settlingTime) // this time is the promise
	for _, e := range f.entrances {
		e.sample.begin(f.server.sampleSize)
	}
	for _, e := range f.entrances {
		var fromS1, all int
		f.Until("a sample of responses", func() error {
			if fromS1, all = e.sample.counts(); all < poolSize*f.server.sampleSize {
				return fmt.Errorf("the clients have got %d", all)
			}
			return nil
		})
		e.shares = append(e.shares, 100*fromS1/all)
		if smaller := min(fromS1, all-fromS1); 100*smaller < 40*all {
			f.Errorf("%s: after %s, s1 has answered %d of %d requests at %s", e.name, after, fromS1, all, time.Now().Format(time.TimeOnly))
		}
	}
}

// sample counts the same number of responses for each client. A count of all responses would also measure the servers' speed,
// and a restarted Apache can need more than settlingTime to start a worker for each of its clients.
type sample struct {
	mu          sync.Mutex
	size        int // responses of each client
	byClient    map[*shopClient]int
	fromS1, all int
}

func (s *sample) begin(size int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.size, s.byClient = size, map[*shopClient]int{}
	s.fromS1, s.all = 0, 0
}

func (s *sample) add(client *shopClient, server string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byClient[client] == s.size {
		return
	}
	s.byClient[client]++
	s.all++
	if server == "s1" {
		s.fromS1++
	}
}

func (s *sample) counts() (fromS1, all int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fromS1, s.all
}

// checkFailures logs and checks what the clients have seen since its last call.
func (f *webServerFixture) checkFailures(events string, isAcceptable func(gateway, haproxy *clientResults) bool) {
	f.Helper()
	f.waitClients("the requests in flight", anyKind)
	for _, e := range f.entrances {
		gateway, haproxy := e.gateway.take(), e.haproxy.take()
		f.Logf("%s, %s, %d %s; s1's shares in percent: %v\n%s",
			f.server.name, e.name, world.Rounds(), events, e.shares, compareLedgers(gateway, haproxy))
		e.shares = nil
		if !isAcceptable(gateway, haproxy) {
			f.Errorf("%s: the %s have failed too many of the gateway's requests", e.name, events)
		}
	}
}

// checkWrites checks that no order was executed twice. A confirmed order may be missing, because nginx logs it after the response.
func (f *webServerFixture) checkWrites() {
	f.Helper()
	orders, err := os.ReadFile(ordersFile(f.Lab))
	f.Must(err)
	isExecuted := map[string]bool{}
	for order := range strings.FieldsSeq(string(orders)) {
		if isExecuted[order] {
			f.Errorf("order %s was executed twice", order)
		}
		isExecuted[order] = true
	}
	if len(isExecuted) == 0 {
		f.Error("the servers have recorded no order")
	}
}

// pooledClient is a shopper that keeps its connection as long as it can, like a connection pool.
type pooledClient struct {
	*shopClient
	frontend *frontend
}

func (c pooledClient) run(ctx context.Context) {
	defer c.disconnect()
	c.idle(time.Duration(c.random.Int64N(int64(poolPause))))
	for ctx.Err() == nil {
		c.begin([]requestKind{readPage, writeOrder})
		hasBegun, err := c.request()
		c.clientResults.add(c.kind, hasBegun, time.Since(c.since), err)
		if err != nil {
			c.reportFailure(err)
			c.disconnect()
		}
		c.idle(poolPause*3/4 + time.Duration(c.random.Int64N(int64(poolPause/2))))
	}
}

// idle waits before the next request. It drops a connection that the proxy closes meanwhile.
func (c pooledClient) idle(pause time.Duration) {
	until := time.Now().Add(pause)
	if c.conn != nil {
		_ = c.conn.SetDeadline(until) // if this fails, so does Peek
		if _, err := c.conn.Reader.Peek(1); !errors.Is(err, os.ErrDeadlineExceeded) {
			c.disconnect()
		}
	}
	time.Sleep(time.Until(until))
}

// reportFailure logs a failed request of the gateway. A hang or a wrong response also fails the test.
func (c pooledClient) reportFailure(err error) {
	if c.proxy != lab.VIP4 {
		return
	}
	c.shop.Logf("%s: %s at %s: %v", c.frontend.name, c.kind, c.since.Format("15:04:05.000"), err)
	if !isPlainError(err) {
		c.shop.Fail()
	}
}

// request is shopClient.request for the application of a webServer.
func (c pooledClient) request() (hasBegun bool, err error) {
	c.lastOrder++
	text := "GET /?%d HTTP/1.1\r\nHost: web\r\n\r"
	if c.kind == writeOrder {
		text = "POST /?%d HTTP/1.1\r\nHost: web\r\nContent-Length: 6\r\n\r\norder"
	}
	response, hasBegun, err := c.ask(fmt.Sprintf(text, c.lastOrder))
	if err != nil {
		return hasBegun, err
	}
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return true, err
	}
	if string(body) != fmt.Sprint(c.lastOrder) {
		return true, fmt.Errorf("%w body: %q instead of %d", content.ErrWrong, body, c.lastOrder)
	}
	c.recordServer(response)
	if response.Close {
		c.disconnect()
	}
	return true, nil
}

func (c pooledClient) recordServer(response *http.Response) {
	if c.proxy == lab.VIP4 {
		c.frontend.sample.add(c.shopClient, response.Header.Get("X-Server"))
	}
}
