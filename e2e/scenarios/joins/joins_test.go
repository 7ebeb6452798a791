package joins

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/streams/join"
)

// TestRollingRestart kills both servers in turn, and brings each one back. One connection of each protocol must outlive them.
func TestRollingRestart(t *testing.T) {
	world.ParallelUnlessExhaustive(t)
	for _, app := range []struct {
		name   string
		port   int
		keys   string
		dialog func(*world.World) world.Dialog
	}{
		{"http", 80, world.WebKeys, func(*world.World) world.Dialog { return &world.WebDialog{Address: lab.VIP4} }},
		{"ftp", 21, "protocol: ftp", func(w *world.World) world.Dialog { return world.FTPDialog{World: w} }},
		{"redis", world.RedisPort, "protocol: redis\n" + world.Stateful, func(*world.World) world.Dialog { return &redisDialog{} }},
	} {
		t.Run(app.name, func(t *testing.T) {
			world.ParallelUnlessExhaustive(t)
			w := world.New(t, lab.Options{})
			d := app.dialog(w)
			w.Serve(d.Serve)
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: strconv.Itoa(app.port), Extra: app.keys}}})
			talk := w.Converse(w.Dial(lab.VIP4, app.port), d, world.UsualPause)
			var longest, longestFreeze time.Duration
			began := time.Now()
			for _, host := range slices.Repeat([]string{"s1", "s2"}, world.Rounds()) {
				w.WaitJoined(talk, "s1", "s2")
				w.Must(w.Lab.Host(host).KillAll())
				w.GoesOn(talk)
				w.WaitLegs(talk.Conn, rig.OtherServer(host))
				if strings.Contains(app.keys, world.Stateful) {
					w.WaitUnhealthy(host) // otherwise bringBack could rely on a check of the former program
				}
				w.ServeOn(host, d.Serve)
				if strings.Contains(app.keys, world.Stateful) {
					longest = max(longest, talk.Stall(began))
					longestFreeze = max(longestFreeze, bringBack(w, talk, host))
					began = time.Now()
				}
			}
			w.WaitJoined(talk, "s1", "s2")
			w.End(talk)
			t.Logf("%d responses; longest pause %v, in a freeze %v", talk.Value(), max(longest, talk.Stall(began)), longestFreeze)
			w.WaitNoConnections()
			w.CheckNoErrors()
		})
	}
}

// bringBack brings a stale Redis back as docs/OPERATIONS.md describes. It returns the client's pause.
func bringBack(w *world.World, talk *rig.Client, host string) time.Duration {
	w.Helper()
	w.Until(host+" healthy", func() error { return w.Healthy(host) })
	began := time.Now()
	w.Operate("service", "freeze", "svc")
	w.CopyData(rig.OtherServer(host), host)
	w.Operate("server", "ready", host, "--copied")
	w.GoesOn(talk)
	return talk.Stall(began)
}

// joinSettings are the circumstances of TestJoin.
var joinSettings = []string{
	"ipv6 source-client busy",
	"vanished proxy-header no-timestamps",
	"lossy no-sack",
}

// TestJoin lets one HTTP connection outlive both servers, with other networks, clients and faults than TestRollingRestart.
func TestJoin(t *testing.T) {
	t.Parallel()
	for _, s := range world.Settings(joinSettings) {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			w, d, c := startWeb(t, s)
			pause := world.UsualPause
			if s.Has("busy") {
				pause = 0
			}
			turns := &takingTurns{Dialog: d}
			talk, began := w.Converse(c, turns, pause), time.Now()
			for _, host := range slices.Repeat([]string{"s1", "s2"}, world.Rounds()) {
				w.WaitJoined(talk, "s1", "s2")
				if s.Has("vanished") {
					vanishAndReturn(w, talk, host, d.Serve)
					continue
				}
				if s.Has("lossy") { // masked text that is lost on its way to the client would prevent the failover
					turns.betweenRequests(func() {
						w.WaitJoined(talk, "s1", "s2")
						w.Must(w.Servers[host].Kill())
					})
				} else {
					w.Must(w.Servers[host].Kill())
				}
				w.GoesOn(talk)
				w.WaitLegs(c, rig.OtherServer(host))
				w.ServeOn(host, d.Serve)
			}
			w.End(talk)
			t.Logf("%d responses; longest pause %v", talk.Value(), talk.Stall(began))
			w.CheckNoErrors()
		})
	}
}

// takingTurns is a dialog that lets the test act between two requests.
type takingTurns struct {
	world.Dialog
	mu sync.Mutex
}

func (d *takingTurns) Ask(c *rig.Conn, n int) (err error) {
	d.betweenRequests(func() { err = d.Dialog.Ask(c, n) })
	return err
}

func (d *takingTurns) betweenRequests(do func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	do()
}

// startWeb starts nginx and the gateway for a setting of TestJoin, and connects the client.
func startWeb(t *testing.T, s world.Setting) (*world.World, *world.WebDialog, *rig.Conn) {
	w, d := world.New(t, lab.Options{}), &world.WebDialog{Address: world.VIP(s.IPv6()), IsNameless: s.Has("busy")}
	w.Serve(d.Serve)
	port, keys := 80, world.WebKeys
	if s.Has("source-client") {
		keys += "\nsource: client"
		w.Route(world.Clients4, "s1", "s2")
		w.Route(world.Clients6, "s1", "s2")
	}
	if s.Has("proxy-header") {
		port, keys = world.ProxiedPort, keys+"\nproxy_protocol: v2"
	}
	if s.Has("no-timestamps") {
		w.Must(w.Lab.Host(world.ClientHost).Sysctl("net.ipv4.tcp_timestamps=0"))
	}
	if s.Has("no-sack") {
		w.Must(w.Lab.Host(world.ClientHost).Sysctl("net.ipv4.tcp_sack=0"))
	}
	if s.Has("lossy") {
		keys += "\nhealth: {timeout: 5s}\nlag: {limit: 30s}" // only the killed server is lost
	}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: strconv.Itoa(port), IPv6: s.IPv6(), Extra: keys}}})
	c := w.Dial(world.VIP(s.IPv6()), port)
	if s.Has("source-client") || s.Has("proxy-header") {
		d.Address = world.LocalAddress(c)
	}
	if s.Has("lossy") {
		w.Must(d.Ask(c, 0)) // both handshakes are complete
		w.Must(w.Lab.Host("g1").SetPath(lab.Path{Loss: 2}))
	}
	return w, d, c
}

// vanishAndReturn cuts a server off until the connection goes on without it. The server returns with a new program.
// Its kernel still has the former leg, whose addresses the new leg needs.
func vanishAndReturn(w *world.World, talk *rig.Client, host string, start world.StartServer) {
	w.Helper()
	repair, err := w.Lab.Host(host).Isolate()
	w.Must(err)
	w.Must(w.Servers[host].Kill())
	w.GoesOn(talk)
	w.WaitLegs(talk.Conn, rig.OtherServer(host))
	w.ServeOn(host, start)
	w.Must(repair())
}

// webClient is a connection to nginx whose requests the test sends itself, one at a time.
type webClient struct {
	world.WebDialog
	w        *world.World
	conn     *rig.Conn
	requests int // that it has sent
}

// newWebClient starts nginx on the hosts, and a gateway with further keys. It connects a client, which sends one request.
func newWebClient(t *testing.T, keys string, hosts ...string) (*world.World, *webClient) {
	t.Helper()
	w := world.New(t, lab.Options{}, slices.DeleteFunc(slices.Clone(hosts), func(h string) bool { return h == "s1" || h == "s2" })...)
	c := &webClient{Address: lab.VIP4, w: w}
	for _, host := range hosts {
		w.ServeOn(host, c.Serve)
	}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "80", Servers: hosts, Extra: world.WebProtocol + "\n" + keys}}})
	c.conn = w.Dial(lab.VIP4, 80)
	c.next()
	return w, c
}

// Ask is that of world.WebDialog, but it continues the numbers of the client's earlier requests.
func (c *webClient) Ask(conn *rig.Conn, _ int) error {
	c.requests++
	return c.WebDialog.Ask(conn, c.requests)
}

// next sends the next request, and checks the response.
func (c *webClient) next() {
	c.w.Helper()
	c.w.Must(c.Ask(c.conn, 0))
}

// waitProtected waits until the connection has legs at exactly these servers, and would survive the loss of one.
func (c *webClient) waitProtected(servers ...string) {
	c.w.Helper()
	c.w.Until(fmt.Sprintf("legs at %v", servers), func() error { return c.w.ProtectedBy(c.conn, servers...) })
}

// TestThirdServerJoins kills both servers of an idle connection for good. Large transfers come before and after the join.
func TestThirdServerJoins(t *testing.T) {
	t.Parallel()
	all := []string{"s1", "s2", "s3"}
	w, c := newWebClient(t, "legs: 2\nlag: {limit: 30s}", all...)
	w.Must(world.Bulk.WriteFile(w.Lab.Dir + "/site/bulk"))
	w.Must(c.Upload(c.conn, "before"))
	w.Must(c.Download(c.conn))
	conn, err := w.Connection(c.conn)
	w.Must(err)
	first := world.LiveLegs(conn)
	c.waitProtected(first...)

	w.Must(w.Servers[first[0]].Kill())
	left := slices.DeleteFunc(all, func(host string) bool { return host == first[0] })
	c.waitProtected(left...)
	w.Must(w.Servers[first[1]].Kill())
	w.Must(c.Download(c.conn))
	w.Must(c.Upload(c.conn, "after"))
	c.next()

	uploads := w.Lab.Host(c.Server).File("uploads") + "/up/"
	if _, err := os.Stat(uploads + "before"); err == nil {
		t.Errorf("%s has executed an upload from before its join", c.Server)
	}
	file, err := os.Open(uploads + "after")
	w.Must(err)
	w.Must(errors.Join(world.Bulk.Check(file), file.Close()))
	w.CheckNoErrors()
}

// TestLaggingBackupIsReplaced stops the backup's program until requests fill its window, and the connection drops it. Its
// health check passes all the time. The same server must get a new leg.
func TestLaggingBackupIsReplaced(t *testing.T) {
	t.Parallel()
	w, c := newWebClient(t, "legs: 2\nlag: {limit: 500ms}\nhealth: {port: 80, timeout: 5s}", "s1", "s2")
	c.waitProtected("s1", "s2")
	primary, backup := c.Server, rig.OtherServer(c.Server)
	w.Must(w.Servers[backup].Stop())
	w.Until("the loss of the backup", func() error {
		for range 10 {
			w.Must(c.AskWith(c.conn, 0, "Padding: "+strings.Repeat("x", 7000)))
		}
		return w.HasLegs(c.conn, primary)
	})
	w.Must(w.Servers[backup].Cont())
	c.waitProtected("s1", "s2")
	w.Must(w.Servers[primary].Kill())
	c.next()
	w.CheckNoErrors()
}

// TestClosedLegIsReplacedAfterCrash lets the primary close an idle connection while its port is still open, as a program
// with many connections does when it is killed. It returns before its health check has failed, and only another connection
// has met its closed port.
func TestClosedLegIsReplacedAfterCrash(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartRedis)
	keys := "protocol: redis\nhealth: {fall: 100}"
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: strconv.Itoa(world.RedisPort), Extra: keys}}})
	early, late := w.DialRedis(), w.DialRedis()
	w.Must(early.Ask(world.RESP("SELECT", "1"), "+OK"))
	w.Must(late.Ask(world.RESP("SELECT", "2"), "+OK"))
	primary, err := w.Gateway.Primary(w.Ctx, "svc")
	w.Must(err)

	w.Until("the early close", func() error {
		for line := range strings.Lines(w.RedisCLI(primary, "CLIENT", "LIST")) {
			if strings.Contains(line, " db=1 ") {
				w.RedisCLI(primary, "CLIENT", "KILL", "ID", strings.TrimPrefix(strings.Fields(line)[0], "id="))
			}
		}
		if w.ProtectedBy(early, "s1", "s2") == nil {
			return errors.New("the connection is still protected")
		}
		return nil
	})
	w.Must(w.Servers[primary].Kill())
	w.WaitLegs(late, rig.OtherServer(primary))
	w.ServeOn(primary, rig.StartRedis)
	w.Until("the join", func() error { return w.ProtectedBy(early, "s1", "s2") })
	w.Must(w.Servers[rig.OtherServer(primary)].Kill())
	w.SetKey(early, "key")
}

// TestJoinNeedsTheOptions restarts a server without SACK, which the connection uses. The connection must go on without
// that server, and get it back when it restarts with the option.
func TestJoinNeedsTheOptions(t *testing.T) {
	t.Parallel()
	w, c := newWebClient(t, "legs: 2", "s1", "s2")
	c.waitProtected("s1", "s2")
	w.Must(w.Servers["s1"].Kill())
	w.WaitStates("s1 down, s2 up")
	w.Must(w.Lab.Host("s1").Sysctl("net.ipv4.tcp_sack=0"))
	w.ServeOn("s1", c.Serve)
	w.Until("a failed join", func() error {
		if joins := w.Service("svc").Joins; joins.Failed[string(join.OptionsDiffer)] == 0 {
			return fmt.Errorf("the counters are %+v", joins)
		}
		return nil
	})
	c.next()
	w.WaitLegs(c.conn, "s2")
	if slices.Contains(executed(w, "s1"), c.requests) {
		t.Error("the server without SACK has got a request")
	}

	w.Must(w.Servers["s1"].Kill())
	w.WaitStates("s1 down, s2 up")
	w.Must(w.Lab.Host("s1").Sysctl("net.ipv4.tcp_sack=1"))
	w.ServeOn("s1", c.Serve)
	c.waitProtected("s1", "s2")
	w.Must(w.Servers["s2"].Kill())
	c.next()
}

// TestRefusedLoginIsTriedOnce restarts a server with another password for one of two users. Each further try would
// count as a failed login, and could lock the account.
func TestRefusedLoginIsTriedOnce(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	redisWith := func(password string) world.StartServer {
		return func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
			return rig.StartRedisWith(ctx, h, "--user", "refused", "on", ">"+password, "+@all", "--user", "accepted", "on", ">secret", "+@all")
		}
	}
	w.Serve(redisWith("secret"))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: strconv.Itoa(world.RedisPort), Extra: "protocol: redis"}}})
	refused, accepted := w.DialRedis(), w.DialRedis()
	w.Must(refused.Ask(world.RESP("AUTH", "refused", "secret"), "+OK"))
	w.Must(accepted.Ask(world.RESP("AUTH", "accepted", "secret"), "+OK"))
	failedLogins := func(want int) error {
		stats := w.RedisCLI("s1", "INFO", "errorstats")
		_, count, _ := strings.Cut(stats, "errorstat_WRONGPASS:count=")
		got := 0
		_, _ = fmt.Sscan(count, &got) // the line is missing before the first error
		if got != want {
			return fmt.Errorf("s1 has refused %d logins, want %d", got, want)
		}
		return nil
	}

	w.Must(w.Servers["s1"].Kill())
	w.WaitStates("s1 down, s2 up")
	w.ServeOn("s1", redisWith("changed"))
	w.Until("the other user's join", func() error { return w.ProtectedBy(accepted, "s1", "s2") })
	w.Until("the refusal", func() error { return failedLogins(1) })
	// The other user's second join shows that the gateway had the time for a second try.
	w.RedisCLI("s1", "CLIENT", "KILL", "USER", "accepted")
	w.Until("the other user's second join", func() error {
		w.Must(world.WantString(refused, world.RESP("ACL", "WHOAMI"), "refused"))
		w.Must(world.WantString(accepted, world.RESP("ACL", "WHOAMI"), "accepted"))
		if !strings.Contains(w.RedisCLI("s1", "CLIENT", "LIST"), "user=accepted") {
			return errors.New("s1 has no client of this user")
		}
		return w.ProtectedBy(accepted, "s1", "s2")
	})
	w.Must(failedLogins(1))
	w.WaitLegs(refused, "s2")
	if strings.Contains(w.Gateway.Log(), "secret") {
		t.Error("the gateway has logged a password")
	}
}

var loggedRequest = regexp.MustCompile(`GET /n\?i=(\d+)`)

// executed returns the numbers of the requests of a world.WebDialog that the servers on these hosts have logged.
func executed(w *world.World, hosts ...string) (numbers []int) {
	w.Helper()
	for _, host := range hosts {
		log, err := os.ReadFile(w.Lab.Host(host).File("requests"))
		w.Must(err)
		for _, match := range loggedRequest.FindAllSubmatch(log, -1) {
			n, err := strconv.Atoi(string(match[1]))
			w.Must(err)
			numbers = append(numbers, n)
		}
	}
	return numbers
}

// redisDialog increases counters. Its session is the login, and a database that changes now and then.
type redisDialog struct {
	database int
	counts   [4]int // for each database
}

func (d *redisDialog) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartRedisWith(ctx, h, "--user", "app", "on", ">secret", "~*", "+@all")
}

func (d *redisDialog) Login(c *rig.Conn) error {
	return c.Ask(world.RESP("AUTH", "app", "secret"), "+OK")
}

func (d *redisDialog) Logout(*rig.Conn) error { return nil }

func (d *redisDialog) Ask(c *rig.Conn, n int) error {
	if n%50 == 1 {
		d.database = d.database%3 + 1
		if err := c.Ask(world.RESP("SELECT", strconv.Itoa(d.database)), "+OK"); err != nil {
			return err
		}
	}
	d.counts[d.database]++
	if err := c.Ask(world.RESP("INCR", "n"), fmt.Sprintf(":%d", d.counts[d.database])); err != nil {
		return err
	}
	return world.WantString(c, world.RESP("ACL", "WHOAMI"), "app")
}
