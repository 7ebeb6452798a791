package resume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/rig/webapp"
	"sttcp/e2e/harness/world"
)

const (
	shoppers = 50 // clients of each proxy
	// requestsPerConnection is the average. New connections spread the clients over both servers again after a fault.
	requestsPerConnection = 20
)

// haproxyAtItsBest repeats all that it can, except for writes. It gives up on a server sooner than the gateway does, but waits
// for the response to a write.
const haproxyAtItsBest = `listen shop
  mode http
  %s
  retry-on all-retryable-errors
  option redispatch 1
  http-request disable-l7-retry if METH_POST
  http-request set-timeout server 1m if METH_POST
  timeout connect 500ms
  timeout server 2s
  timeout check 1s
  option httpchk
  default-server check inter 500ms fall 2 rise 2
  server s1 10.9.0.11:80
  server s2 10.9.0.12:80
`

// TestWebApplication kills, pauses and cuts off the two servers of a web application in turn. They share one PostgreSQL. Its
// clients read and write, and never repeat a request. No write may be executed twice, and no response may be wrong. A GET may
// fail only in the middle of a response that differs between the servers. As many clients use HAProxy at the same time; the
// test only counts their failures.
func TestWebApplication(t *testing.T) {
	t.Parallel()
	random := labtest.Rand(t)
	for _, isEncrypted := range []bool{false, true} {
		scenes, faults := 1, len(world.PrimaryFaults)
		switch {
		case labtest.Exhaustive():
			scenes, faults = 2, 50
		case labtest.Full():
			faults *= 2 // each fault meets each server
		case isEncrypted:
			faults = 1
		}
		seed := random.Uint64()
		t.Run(map[bool]string{false: "plain", true: "TLS"}[isEncrypted], func(t *testing.T) {
			t.Parallel()
			var gateway, haproxy clientResults
			t.Cleanup(func() { t.Logf("%d faults:\n%s", scenes*faults, compareLedgers(&gateway, &haproxy)) })
			for scene := range scenes {
				t.Run(fmt.Sprint(scene), func(t *testing.T) {
					t.Parallel()
					s := newShop(t, isEncrypted)
					s.open(seed+uint64(scene), &gateway, &haproxy)
					for i := range faults {
						s.meet(world.PrimaryFaults[(scene+i)%len(world.PrimaryFaults)], []string{"s1", "s2"}[i%2])
					}
					s.close()
					s.checkOrders()
				})
			}
		})
	}
}

// shop is the web application behind the gateway and behind HAProxy, with the clients of both.
type shop struct {
	*world.World
	site    *rig.Site // nil: the clients do not encrypt
	haproxy *lab.Process
	clients []*shopClient
	close   func() // waits until each client has ended its request
}

// shopPort is the port of both proxies.
const shopPort = 8080

func newShop(t *testing.T, isEncrypted bool) *shop {
	t.Helper()
	s := &shop{World: world.New(t, lab.Options{}, "haproxy", rig.DatabaseHost)}
	s.ServeOn(rig.DatabaseHost, rig.StartPostgres)
	s.SQL(rig.DatabaseHost, "CREATE TABLE orders (id bigint); CREATE INDEX ON orders (id)")
	s.Serve(rig.StartWebApp)
	keys := "protocol: http\n" + impatient
	bind := fmt.Sprint("bind :", shopPort)
	if isEncrypted {
		s.site = new(s.NewSite("shop"))
		keys += "\n" + s.site.Termination()
		bind = s.site.HAProxyBind(shopPort)
	}
	s.MustStart(rig.Config{Services: []rig.Service{{Name: "shop", Ports: fmt.Sprint(shopPort), Servers: world.PlainServers, Extra: keys}}})
	var err error
	s.haproxy, err = rig.StartHAProxyWith(s.Ctx, s.Lab.Host("haproxy"), fmt.Sprintf(haproxyAtItsBest, bind), []int{80})
	s.Must(err)
	return s
}

// open starts the clients.
func (s *shop) open(seed uint64, gateway, haproxy *clientResults) {
	ctx, stop := context.WithCancel(s.Ctx)
	var running sync.WaitGroup
	for i := range 2 * shoppers {
		c := &shopClient{
			shop: s, proxy: lab.VIP4, port: shopPort, site: s.site, clientResults: gateway,
			random: rand.New(rand.NewPCG(seed, uint64(i))), lastOrder: i * 1e6,
		}
		if i >= shoppers {
			c.proxy = s.Lab.Host("haproxy").Addr4()
			c.clientResults = haproxy
		}
		s.clients = append(s.clients, c)
		running.Go(func() { c.run(ctx) })
	}
	s.close = func() {
		stop()
		running.Wait()
	}
	s.Cleanup(s.close)
	for range 4 { // all clients begin with a write
		s.waitClients("all clients", anyKind)
	}
}

// meet makes a fault happen to a server. The repair follows only when the other server has ended all reads that it can end.
func (s *shop) meet(fault rig.Fault, host string) {
	s.Helper()
	repair := s.Cause(fault, s.Lab.Host(host))
	s.WaitUnhealthy(host)
	s.waitHAProxy(host, "DOWN")
	s.waitClients("the reads that are equal at both servers", requestKind.isEqualRead)
	repair()
	s.WaitStates("s1 up, s2 up")
	s.waitHAProxy(host, "UP")
	s.waitClients("all clients", anyKind)
}

// waitHAProxy waits until the last state of a server in HAProxy's log is UP or DOWN.
func (s *shop) waitHAProxy(host, state string) {
	s.Helper()
	s.Until("HAProxy to find "+host+" "+state, func() error {
		reports := strings.Split(s.haproxy.Log(), "Server shop/"+host+" is ")
		if last := reports[len(reports)-1]; !strings.HasPrefix(last, state) {
			return fmt.Errorf("its log ends with %q", last)
		}
		return nil
	})
}

// waitClients waits for the end of those requests under way whose kind matches.
func (s *shop) waitClients(what string, matches func(requestKind) bool) {
	s.Helper()
	began := time.Now()
	s.Until(what, func() error {
		for _, c := range s.clients {
			if kind, since := c.current(); matches(kind) && since.Before(began) {
				return fmt.Errorf("a client of %v waits for a %s since %v", c.proxy, kind, since)
			}
		}
		return nil
	})
}

// checkOrders checks that the database has no order twice, and each order that was confirmed.
func (s *shop) checkOrders() {
	s.Helper()
	rows := map[int]int{}
	for id := range strings.FieldsSeq(s.SQL(rig.DatabaseHost, "SELECT string_agg(id::text, ' ') FROM orders")) {
		order, err := strconv.Atoi(id)
		s.Must(err)
		rows[order]++
	}
	for order, count := range rows {
		if count > 1 {
			s.Errorf("order %d was executed %d times", order, count)
		}
	}
	for _, c := range s.clients {
		for _, order := range c.confirmed {
			if rows[order] == 0 {
				s.Errorf("order %d was confirmed, but not executed", order)
			}
		}
	}
}

// requestKind is a kind of request of a shopper.
type requestKind string

const (
	writeOrder requestKind = "POST"
	readOrder  requestKind = "GET of a row"
	readPage   requestKind = "GET of an equal page"
	readNews   requestKind = "GET of a random page"
)

var requestKinds = []requestKind{readOrder, readPage, readNews, writeOrder}

// isEqualRead reports whether both servers would send the same response, and change nothing.
func (k requestKind) isEqualRead() bool { return k == readOrder || k == readPage }

func anyKind(requestKind) bool { return true }

// shopClient is a client that sends one request after the other. After an error it connects again, and sends the next one.
type shopClient struct {
	shop          *shop
	proxy         netip.Addr
	port          uint16
	site          *rig.Site // nil: the client does not encrypt
	clientResults *clientResults
	random        *rand.Rand

	conn      *rig.Conn // nil: the next request connects
	lastOrder int
	confirmed []int // its orders

	mu    sync.Mutex // guards the request under way
	kind  requestKind
	since time.Time
}

func (c *shopClient) current() (requestKind, time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.kind, c.since
}

// begin chooses the next request among some kinds.
func (c *shopClient) begin(kinds []requestKind) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.kind = kinds[c.random.IntN(len(kinds))]
	c.since = time.Now()
}

func (c *shopClient) run(ctx context.Context) {
	defer c.disconnect()
	for ctx.Err() == nil {
		kinds := requestKinds
		if len(c.confirmed) == 0 {
			kinds = []requestKind{writeOrder}
		}
		c.begin(kinds)
		hasBegun, err := c.request()
		c.clientResults.add(c.kind, hasBegun, time.Since(c.since), err)
		if err != nil && c.proxy == lab.VIP4 {
			c.checkFailure(hasBegun, err)
		}
		if err != nil || c.random.IntN(requestsPerConnection) == 0 {
			c.disconnect()
		}
		time.Sleep(time.Duration(c.random.Int64N(int64(4 * world.UsualPause))))
	}
}

// checkFailure fails the test unless the gateway may let the current request fail in this way.
func (c *shopClient) checkFailure(hasBegun bool, err error) {
	mayFail := c.kind == writeOrder || c.kind == readNews && hasBegun
	if !mayFail || !isPlainError(err) {
		c.shop.Errorf("%s at %s (response has begun: %t): %v", c.kind, c.since.Format("15:04:05.000"), hasBegun, err)
	}
}

// isPlainError reports whether a request has failed without a wrong response and without a hang.
func isPlainError(err error) bool {
	return !errors.Is(err, content.ErrWrong) && !errors.Is(err, errStatus) && !errors.Is(err, os.ErrDeadlineExceeded)
}

func (c *shopClient) connect() (err error) {
	if c.conn != nil {
		return nil
	}
	c.conn, err = rig.Dial(c.shop.Ctx, c.shop.Lab.Host(world.ClientHost), netip.AddrPortFrom(c.proxy, c.port))
	if err != nil || c.site == nil {
		return err
	}
	return errors.Join(c.conn.SetDeadline(time.Now().Add(world.Patience/3)), c.conn.Encrypt(*c.site))
}

func (c *shopClient) disconnect() {
	if c.conn != nil {
		_ = c.conn.Close() // fails after a reset
	}
	c.conn = nil
}

// errStatus is the error for a response whose status is not 200. The application has none, and only HAProxy composes one.
var errStatus = errors.New("unexpected status")

// request sends the current request and checks its response. hasBegun tells whether the client has got a server's byte.
func (c *shopClient) request() (hasBegun bool, err error) {
	line, number := c.requestLine()
	response, hasBegun, err := c.ask(line + " HTTP/1.1\r\nHost: web\r\n\r")
	if err != nil {
		return hasBegun, err
	}
	if err := c.checkBody(response, number); err != nil {
		return true, err
	}
	if c.kind == writeOrder {
		c.confirmed = append(c.confirmed, number)
	}
	return true, nil
}

// ask sends a request, which lacks its last line feed, and reads the head of a response with the status 200.
func (c *shopClient) ask(request string) (response *http.Response, hasBegun bool, err error) {
	if err := c.connect(); err != nil {
		return nil, false, fmt.Errorf("connect: %w", err)
	}
	err = errors.Join(c.conn.SetDeadline(time.Now().Add(world.Patience/3)), c.conn.Send("%s", request))
	if err == nil {
		_, err = c.conn.Reader.Peek(1)
	}
	if err != nil {
		return nil, false, err
	}
	response, err = http.ReadResponse(c.conn.Reader, nil)
	if err != nil {
		return nil, true, err
	}
	if response.StatusCode != http.StatusOK {
		return nil, false, fmt.Errorf("%w: %s", errStatus, response.Status)
	}
	return response, true, nil
}

// requestLine returns the method and target of the current request, and the number of its order or page.
func (c *shopClient) requestLine() (line string, number int) {
	switch c.kind {
	case writeOrder:
		c.lastOrder++
		return fmt.Sprint("POST /orders/", c.lastOrder), c.lastOrder
	case readOrder:
		order := c.confirmed[c.random.IntN(len(c.confirmed))]
		return fmt.Sprint("GET /orders/", order), order
	case readPage:
		page := c.random.Int()
		return fmt.Sprint("GET /pages/", page), page
	default:
		return "GET /news", 0
	}
}

// checkBody reads the body of the current request's response, and compares it with what one server would have sent.
func (c *shopClient) checkBody(response *http.Response, number int) error {
	want := fmt.Appendln(nil, number, 1)
	switch c.kind {
	case readPage:
		want, _ = io.ReadAll(webapp.Page(uint64(number)).Reader()) // the reader returns no errors
	case readNews:
		seed, _ := strconv.ParseUint(response.Header.Get("X-Seed"), 10, 64) // without it, the body counts as wrong
		want, _ = io.ReadAll(webapp.Page(seed).Reader())
	}
	got, err := io.ReadAll(response.Body)
	isShort := err == nil && len(got) < len(want)
	if equal := world.CommonPrefix(got, want); equal < len(got) || isShort {
		return fmt.Errorf("%w body: %d of %d bytes, the first %d are right", content.ErrWrong, len(got), len(want), equal)
	}
	return err
}

// clientResults counts the requests of one proxy's clients. Its methods may be called concurrently.
type clientResults struct {
	mu    sync.Mutex
	kinds map[requestKind]requestCounts
}

type requestCounts struct {
	all, failedBefore, failedWithin int // before and within the response
	longest                         time.Duration
}

func (r *clientResults) add(kind requestKind, hasBegun bool, took time.Duration, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.kinds == nil {
		r.kinds = map[requestKind]requestCounts{}
	}
	counts := r.kinds[kind]
	counts.all++
	counts.longest = max(counts.longest, took)
	switch {
	case err != nil && hasBegun:
		counts.failedWithin++
	case err != nil:
		counts.failedBefore++
	}
	r.kinds[kind] = counts
}

// take moves all counts to a new ledger.
func (r *clientResults) take() *clientResults {
	r.mu.Lock()
	defer r.mu.Unlock()
	taken := &clientResults{kinds: r.kinds}
	r.kinds = nil
	return taken
}

// failed returns the number of failed requests of a kind.
func (r *clientResults) failed(kind requestKind) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.kinds[kind].failedBefore + r.kinds[kind].failedWithin
}

// compareLedgers returns a table of two ledgers whose clients have ended.
func compareLedgers(gateway, haproxy *clientResults) string {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "gateway / HAProxy\trequests\tfailed before the response\tfailed within it\tlongest")
	for _, kind := range requestKinds {
		g, h := gateway.kinds[kind], haproxy.kinds[kind]
		if g.all+h.all == 0 {
			continue
		}
		fmt.Fprintf(table, "%s\t%d / %d\t%d / %d\t%d / %d\t%.1f s / %.1f s\n", kind, g.all, h.all,
			g.failedBefore, h.failedBefore, g.failedWithin, h.failedWithin, g.longest.Seconds(), h.longest.Seconds())
	}
	_ = table.Flush() // a strings.Builder returns no errors
	return text.String()
}
