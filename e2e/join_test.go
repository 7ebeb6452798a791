package e2e

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
	"sttcp/proxy/join"
	"sttcp/proxy/status"
)

// rounds returns how often both servers are lost in turn.
func rounds() int {
	if labtest.Full() {
		return 10
	}
	return 1
}

// usualPause is the time between a response and the next request.
const usualPause = 20 * time.Millisecond

// TestRollingRestart kills both servers in turn, and brings each one back. One connection of each protocol must outlive them.
func TestRollingRestart(t *testing.T) {
	parallelUnlessFull(t)
	for _, app := range []struct {
		name   string
		port   int
		keys   string
		dialog func(*world) dialog
	}{
		{"http", 80, webKeys, func(*world) dialog { return &webDialog{address: lab.VIP4} }},
		{"ftp", 21, "protocol: ftp", func(w *world) dialog { return ftpDialog{w} }},
		{"telnet", 23, "protocol: telnet\nsession: {replay: all}", func(*world) dialog { return shellDialog{} }},
		{"redis", redisPort, "protocol: redis\n" + stateful, func(*world) dialog { return &redisDialog{} }},
	} {
		t.Run(app.name, func(t *testing.T) {
			parallelUnlessFull(t)
			w := newWorld(t, lab.Options{})
			d := app.dialog(w)
			w.serve(d.serve)
			w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: strconv.Itoa(app.port), Extra: app.keys}}})
			talk := w.converse(w.dial(lab.VIP4, app.port), d, usualPause)
			var longest, longestFreeze time.Duration
			began := time.Now()
			for _, host := range slices.Repeat([]string{"s1", "s2"}, rounds()) {
				w.waitJoined(talk, "s1", "s2")
				w.Must(w.Lab.Host(host).KillAll())
				w.goesOn(talk)
				w.waitLegs(talk.Conn, other(host))
				if strings.Contains(app.keys, stateful) {
					w.waitUnhealthy(host) // otherwise bringBack could rely on a check of the former program
				}
				w.serveOn(host, d.serve)
				if strings.Contains(app.keys, stateful) {
					longest = max(longest, talk.Stall(began))
					longestFreeze = max(longestFreeze, w.bringBack(talk, host))
					began = time.Now()
				}
			}
			w.waitJoined(talk, "s1", "s2")
			w.end(talk)
			t.Logf("%d responses; longest pause %v, in a freeze %v", talk.Value(), max(longest, talk.Stall(began)), longestFreeze)
			w.checkLeft()
			w.checkNoErrors()
		})
	}
}

// waitUnhealthy waits until a server fails its health checks.
func (w *world) waitUnhealthy(host string) {
	w.Helper()
	w.Until(host+"'s health checks to fail", func() error {
		if w.healthy(host) == nil {
			return errors.New("it still counts as healthy")
		}
		return nil
	})
}

// bringBack brings a stale Redis back as RECIPES.md describes. It returns the client's pause.
func (w *world) bringBack(talk *rig.Client, host string) time.Duration {
	w.Helper()
	w.Until(host+" healthy", func() error { return w.healthy(host) })
	began := time.Now()
	w.operate("service", "freeze", "svc")
	w.copyData(other(host), host)
	w.operate("server", "ready", host, "--copied")
	w.goesOn(talk)
	return talk.Stall(began)
}

// waitJoined waits until the only connection of a talk has legs at exactly these servers, and would survive the loss of one.
func (w *world) waitJoined(talk *rig.Client, servers ...string) {
	w.Helper()
	ctx, cancel := context.WithCancel(w.Ctx)
	defer cancel()
	w.Must(lab.Until(ctx, fmt.Sprintf("legs at %v", servers), func() error {
		if !talk.Running() {
			cancel()
			return errors.Join(errors.New("the client has ended"), talk.Err())
		}
		return w.protectedBy(talk.Conn, servers...)
	}))
}

// protectedBy returns nil if a connection has legs at exactly these servers, and would survive the loss of one.
func (w *world) protectedBy(c *rig.Conn, servers ...string) error {
	conn, err := w.connection(c)
	if err == nil && !(conn.Protected && slices.Equal(liveLegs(conn), servers)) {
		err = fmt.Errorf("the connection is %+v", conn)
	}
	return err
}

// connection returns the status of a client's connection.
func (w *world) connection(c *rig.Conn) (status.Connection, error) {
	list, err := w.Gateway.Admin.Connections(w.Ctx, admin.ConnFilter{Client: c.LocalAddr().String()})
	if err != nil {
		return status.Connection{}, err
	}
	if len(list.Connections) != 1 {
		return status.Connection{}, fmt.Errorf("the gateway has %d connections of %v", len(list.Connections), c.LocalAddr())
	}
	return list.Connections[0], nil
}

// liveLegs returns the sorted names of a connection's servers.
func liveLegs(c status.Connection) (servers []string) {
	for _, leg := range c.Legs {
		if leg.Up {
			servers = append(servers, leg.Server)
		}
	}
	slices.Sort(servers)
	return servers
}

// joinSettings are the circumstances of TestJoin. With STTCP_FULL=1 it also tries each word alone.
var joinSettings = []string{
	"ipv6 source-client busy",
	"vanished proxy-header no-timestamps",
	"lossy no-sack",
}

// TestJoin lets one HTTP connection outlive both servers, with other networks, clients and faults than TestRollingRestart.
func TestJoin(t *testing.T) {
	t.Parallel()
	list := settings(joinSettings)
	if labtest.Full() {
		list = append(list, settings(strings.Fields(strings.Join(joinSettings, " ")))...)
	}
	for _, s := range list {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			w, d, c := startWeb(t, s)
			pause := usualPause
			if s.has("busy") {
				pause = 0
			}
			turns := &takingTurns{dialog: d}
			talk, began := w.converse(c, turns, pause), time.Now()
			for _, host := range slices.Repeat([]string{"s1", "s2"}, rounds()) {
				w.waitJoined(talk, "s1", "s2")
				if s.has("vanished") {
					w.vanishAndReturn(talk, host, d.serve)
					continue
				}
				if s.has("lossy") { // masked text that is lost on its way to the client would prevent the failover
					turns.betweenRequests(func() {
						w.waitJoined(talk, "s1", "s2")
						w.Must(w.servers[host].Kill())
					})
				} else {
					w.Must(w.servers[host].Kill())
				}
				w.goesOn(talk)
				w.waitLegs(c, other(host))
				w.serveOn(host, d.serve)
			}
			w.end(talk)
			t.Logf("%d responses; longest pause %v", talk.Value(), talk.Stall(began))
			w.checkNoErrors()
		})
	}
}

// takingTurns is a dialog that lets the test act between two requests.
type takingTurns struct {
	dialog
	mu sync.Mutex
}

func (d *takingTurns) ask(c *rig.Conn, n int) (err error) {
	d.betweenRequests(func() { err = d.dialog.ask(c, n) })
	return err
}

func (d *takingTurns) betweenRequests(do func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	do()
}

// startWeb starts nginx and the gateway for a setting of TestJoin, and connects the client.
func startWeb(t *testing.T, s setting) (*world, *webDialog, *rig.Conn) {
	w, d := newWorld(t, lab.Options{}), &webDialog{address: vip(s.ipv6()), isNameless: s.has("busy")}
	w.serve(d.serve)
	port, keys := 80, webKeys
	if s.has("source-client") {
		keys += "\nsource: client"
		w.route(clients4, "s1", "s2")
		w.route(clients6, "s1", "s2")
	}
	if s.has("proxy-header") {
		port, keys = proxiedPort, keys+"\nproxy_protocol: v2"
	}
	if s.has("no-timestamps") {
		w.Must(w.Lab.Host(client).Sysctl("net.ipv4.tcp_timestamps=0"))
	}
	if s.has("no-sack") {
		w.Must(w.Lab.Host(client).Sysctl("net.ipv4.tcp_sack=0"))
	}
	if s.has("lossy") {
		keys += "\nhealth: {timeout: 5s}\nlag: {limit: 30s}" // only the killed server is lost
	}
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: strconv.Itoa(port), IPv6: s.ipv6(), Extra: keys}}})
	c := w.dial(vip(s.ipv6()), port)
	if s.has("source-client") || s.has("proxy-header") {
		d.address = localAddress(c)
	}
	if s.has("lossy") {
		w.Must(d.ask(c, 0)) // both handshakes are complete
		w.Must(w.Lab.Host("g1").DropRandom(2))
	}
	return w, d, c
}

// vanishAndReturn cuts a server off until the connection goes on without it. The server returns with a new program.
// Its kernel still has the former leg, whose addresses the new leg needs.
func (w *world) vanishAndReturn(talk *rig.Client, host string, start startServer) {
	w.Helper()
	repair, err := w.Lab.Host(host).Isolate()
	w.Must(err)
	w.Must(w.servers[host].Kill())
	w.goesOn(talk)
	w.waitLegs(talk.Conn, other(host))
	w.serveOn(host, start)
	w.Must(repair())
}

// waitLegs waits until a connection has legs at exactly these servers.
func (w *world) waitLegs(c *rig.Conn, servers ...string) {
	w.Helper()
	w.Until(fmt.Sprintf("legs at %v", servers), func() error { return w.hasLegs(c, servers...) })
}

// hasLegs returns nil if a connection has legs at exactly these servers.
func (w *world) hasLegs(c *rig.Conn, servers ...string) error {
	conn, err := w.connection(c)
	if err == nil && !slices.Equal(liveLegs(conn), servers) {
		err = fmt.Errorf("the connection is %+v", conn)
	}
	return err
}

// webClient is a connection to nginx whose requests the test sends itself, one at a time.
type webClient struct {
	webDialog
	w        *world
	conn     *rig.Conn
	requests int // that it has sent
}

// newWebClient starts nginx on the hosts, and a gateway with further keys. It connects a client, which sends one request.
func newWebClient(t *testing.T, keys string, hosts ...string) (*world, *webClient) {
	t.Helper()
	w := newWorld(t, lab.Options{}, slices.DeleteFunc(slices.Clone(hosts), func(h string) bool { return h == "s1" || h == "s2" })...)
	c := &webClient{webDialog: webDialog{address: lab.VIP4}, w: w}
	for _, host := range hosts {
		w.serveOn(host, c.serve)
	}
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "80", Servers: hosts, Extra: webProtocol + "\n" + keys}}})
	c.conn = w.dial(lab.VIP4, 80)
	c.next()
	return w, c
}

// ask is that of webDialog, but it continues the numbers of the client's earlier requests.
func (c *webClient) ask(conn *rig.Conn, _ int) error {
	c.requests++
	return c.webDialog.ask(conn, c.requests)
}

// next sends the next request, and checks the response.
func (c *webClient) next() {
	c.w.Helper()
	c.w.Must(c.ask(c.conn, 0))
}

// waitProtected waits until the connection has legs at exactly these servers, and would survive the loss of one.
func (c *webClient) waitProtected(servers ...string) {
	c.w.Helper()
	c.w.Until(fmt.Sprintf("legs at %v", servers), func() error { return c.w.protectedBy(c.conn, servers...) })
}

// TestThirdServerJoins kills both servers of an idle connection for good. Large transfers come before and after the join.
func TestThirdServerJoins(t *testing.T) {
	t.Parallel()
	all := []string{"s1", "s2", "s3"}
	w, c := newWebClient(t, "legs: 2\nlag: {limit: 30s}", all...)
	w.Must(bulk.WriteFile(w.Lab.Dir + "/site/bulk"))
	w.Must(c.upload(c.conn, "before"))
	w.Must(c.download(c.conn))
	conn, err := w.connection(c.conn)
	w.Must(err)
	first := liveLegs(conn)
	c.waitProtected(first...)

	w.Must(w.servers[first[0]].Kill())
	left := slices.DeleteFunc(all, func(host string) bool { return host == first[0] })
	c.waitProtected(left...)
	w.Must(w.servers[first[1]].Kill())
	w.Must(c.download(c.conn))
	w.Must(c.upload(c.conn, "after"))
	c.next()

	uploads := w.Lab.Host(c.server).File("uploads") + "/up/"
	if _, err := os.Stat(uploads + "before"); err == nil {
		t.Errorf("%s has executed an upload from before its join", c.server)
	}
	file, err := os.Open(uploads + "after")
	w.Must(err)
	w.Must(errors.Join(bulk.Check(file), file.Close()))
	w.checkNoErrors()
}

// TestLaggingBackupIsReplaced stops the backup's program until requests fill its window, and the connection drops it. Its
// health check passes all the time. The same server must get a new leg.
func TestLaggingBackupIsReplaced(t *testing.T) {
	t.Parallel()
	w, c := newWebClient(t, "legs: 2\nlag: {limit: 500ms}\nhealth: {port: 80, timeout: 5s}", "s1", "s2")
	c.waitProtected("s1", "s2")
	primary, backup := c.server, other(c.server)
	w.Must(w.servers[backup].Stop())
	w.Until("the loss of the backup", func() error {
		for range 10 {
			w.Must(c.askWith(c.conn, 0, "Padding: "+strings.Repeat("x", 7000)))
		}
		return w.hasLegs(c.conn, primary)
	})
	w.Must(w.servers[backup].Cont())
	c.waitProtected("s1", "s2")
	w.Must(w.servers[primary].Kill())
	c.next()
	w.checkNoErrors()
}

// TestClosedLegIsReplacedAfterCrash lets the primary close an idle connection while its port is still open, as a program
// with many connections does when it is killed. It returns before its health check has failed, and only another connection
// has met its closed port.
func TestClosedLegIsReplacedAfterCrash(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(rig.StartRedis)
	keys := "protocol: redis\nhealth: {fall: 100}"
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: strconv.Itoa(redisPort), Extra: keys}}})
	early, late := w.dialRedis(), w.dialRedis()
	w.Must(early.Ask(resp("SELECT", "1"), "+OK"))
	w.Must(late.Ask(resp("SELECT", "2"), "+OK"))
	primary, err := w.Gateway.Primary(w.Ctx, "svc")
	w.Must(err)

	w.Until("the early close", func() error {
		for line := range strings.Lines(w.direct(primary, "CLIENT", "LIST")) {
			if strings.Contains(line, " db=1 ") {
				w.direct(primary, "CLIENT", "KILL", "ID", strings.TrimPrefix(strings.Fields(line)[0], "id="))
			}
		}
		if w.protectedBy(early, "s1", "s2") == nil {
			return errors.New("the connection is still protected")
		}
		return nil
	})
	w.Must(w.servers[primary].Kill())
	w.waitLegs(late, other(primary))
	w.serveOn(primary, rig.StartRedis)
	w.Until("the join", func() error { return w.protectedBy(early, "s1", "s2") })
	w.Must(w.servers[other(primary)].Kill())
	w.set(early, "key")
}

// TestJoinNeedsTheOptions restarts a server without SACK, which the connection uses. The connection must go on without
// that server, and get it back when it restarts with the option.
func TestJoinNeedsTheOptions(t *testing.T) {
	t.Parallel()
	w, c := newWebClient(t, "legs: 2", "s1", "s2")
	c.waitProtected("s1", "s2")
	w.Must(w.servers["s1"].Kill())
	w.waitStates("s1 down, s2 up")
	w.Must(w.Lab.Host("s1").Sysctl("net.ipv4.tcp_sack=0"))
	w.serveOn("s1", c.serve)
	w.Until("a failed join", func() error {
		if joins := w.service("svc").Joins; joins.Failed[string(join.OptionsDiffer)] == 0 {
			return fmt.Errorf("the counters are %+v", joins)
		}
		return nil
	})
	c.next()
	w.waitLegs(c.conn, "s2")
	if slices.Contains(w.executed("s1"), c.requests) {
		t.Error("the server without SACK has got a request")
	}

	w.Must(w.servers["s1"].Kill())
	w.waitStates("s1 down, s2 up")
	w.Must(w.Lab.Host("s1").Sysctl("net.ipv4.tcp_sack=1"))
	w.serveOn("s1", c.serve)
	c.waitProtected("s1", "s2")
	w.Must(w.servers["s2"].Kill())
	c.next()
}

// TestRefusedLoginIsTriedOnce restarts a server with another password for one of two users. Each further try would
// count as a failed login, and could lock the account.
func TestRefusedLoginIsTriedOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	redisWith := func(password string) startServer {
		return func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
			return rig.StartRedisWith(ctx, h, "--user", "refused", "on", ">"+password, "+@all", "--user", "accepted", "on", ">secret", "+@all")
		}
	}
	w.serve(redisWith("secret"))
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: strconv.Itoa(redisPort), Extra: "protocol: redis"}}})
	refused, accepted := w.dialRedis(), w.dialRedis()
	w.Must(refused.Ask(resp("AUTH", "refused", "secret"), "+OK"))
	w.Must(accepted.Ask(resp("AUTH", "accepted", "secret"), "+OK"))
	failedLogins := func(want int) error {
		stats := w.direct("s1", "INFO", "errorstats")
		_, count, _ := strings.Cut(stats, "errorstat_WRONGPASS:count=")
		got := 0
		_, _ = fmt.Sscan(count, &got) // the line is missing before the first error
		if got != want {
			return fmt.Errorf("s1 has refused %d logins, want %d", got, want)
		}
		return nil
	}

	w.Must(w.servers["s1"].Kill())
	w.waitStates("s1 down, s2 up")
	w.serveOn("s1", redisWith("changed"))
	w.Until("the other user's join", func() error { return w.protectedBy(accepted, "s1", "s2") })
	w.Until("the refusal", func() error { return failedLogins(1) })
	// The other user's second join shows that the gateway had the time for a second try.
	w.direct("s1", "CLIENT", "KILL", "USER", "accepted")
	w.Until("the other user's second join", func() error {
		w.Must(wantString(refused, resp("ACL", "WHOAMI"), "refused"))
		w.Must(wantString(accepted, resp("ACL", "WHOAMI"), "accepted"))
		if !strings.Contains(w.direct("s1", "CLIENT", "LIST"), "user=accepted") {
			return errors.New("s1 has no client of this user")
		}
		return w.protectedBy(accepted, "s1", "s2")
	})
	w.Must(failedLogins(1))
	w.waitLegs(refused, "s2")
	if strings.Contains(w.Gateway.Log(), "secret") {
		t.Error("the gateway has logged a password")
	}
}

// TestCrowdJoins restarts a server of many idle connections, and logs when all have their backups again. Each one has a
// name in its session, which it must still have after the other server's death. STTCP_FULL=1 uses 10,000 connections.
func TestCrowdJoins(t *testing.T) {
	parallelUnlessFull(t)
	size := 200
	if labtest.Full() {
		size = 10_000
	}
	w := newWorld(t, lab.Options{})
	serve := func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartRedisWith(ctx, h, "--maxclients", strconv.Itoa(size+20))
	}
	waitProtected := func(want int) {
		t.Helper()
		err := lab.Until(labtest.Limit(t, patience).Ctx, fmt.Sprintf("%d protected connections", want), func() error {
			if s := w.service("svc"); s.ProtectedConnections != want || s.Connections != size {
				return fmt.Errorf("%d of %d are protected; joins: %+v", s.ProtectedConnections, s.Connections, s.Joins)
			}
			return nil
		})
		w.Must(err)
	}
	w.serve(serve)
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: strconv.Itoa(redisPort), Extra: "protocol: redis"}}})
	crowd := make([]*rig.Conn, size)
	w.forAll(size, func(i int) error {
		c, err := w.dialQuiet()
		if err != nil {
			return err
		}
		crowd[i] = &rig.Conn{TCPConn: c.(*net.TCPConn), Reader: bufio.NewReaderSize(c, 16)}
		return errors.Join(c.SetDeadline(time.Now().Add(patience)), crowd[i].Ask(resp("CLIENT", "SETNAME", strconv.Itoa(i)), "+OK"))
	})
	waitProtected(size)

	w.Must(w.servers["s1"].Kill())
	waitProtected(0)
	w.serveOn("s1", serve)
	returned := time.Now()
	waitProtected(size)
	t.Logf("%d connections have their backups again after %v", size, time.Since(returned).Round(time.Millisecond))

	w.Must(w.servers["s2"].Kill())
	w.forAll(size, func(i int) error {
		return errors.Join(crowd[i].SetDeadline(time.Now().Add(patience)), wantString(crowd[i], resp("CLIENT", "GETNAME"), strconv.Itoa(i)))
	})
	w.checkNoErrors()
}
