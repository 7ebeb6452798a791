package joins

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// TestPostgresRollingRestart keeps one connection with two legs while both servers are restarted in turn.
func TestPostgresRollingRestart(t *testing.T) {
	world.ParallelUnlessExhaustive(t)
	rounds := world.Rounds()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartPostgres)
	for _, server := range []string{"s1", "s2"} {
		w.SQL(server, "CREATE TABLE counter AS SELECT 0 AS n")
	}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "db", Ports: "5432",
		Extra: "protocol: postgres\nstateful: true\nlag: {limit: 30s}\nhealth: {timeout: 5s}"}}})

	counter := &sqlCounter{db: rig.Postgres{Conn: w.Dial(lab.VIP4, world.PostgresPort)}}
	w.Must(counter.begin())
	ctx, stop := context.WithCancel(w.Ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- counter.run(ctx) }()
	awaitResponses := func() {
		goal := counter.value.Load() + 20*counterStep
		w.Until("further responses", func() error {
			if len(ended) > 0 {
				w.Fatalf("the client has failed: %v", <-ended)
			}
			if counter.value.Load() < goal {
				return errors.New("the client waits")
			}
			return nil
		})
	}
	for range rounds {
		for _, server := range []string{"s1", "s2"} {
			awaitResponses()
			w.Operate("server", "drain", server, "--yes")
			stopPostgres(w, server)
			w.Must(w.Gateway.WaitHealth(w.Ctx, server, false))
			w.ServeOn(server, rig.StartPostgres)
			w.SQL(server, "SELECT 1")
			w.Must(w.Gateway.WaitHealth(w.Ctx, server, true))
			awaitResponses()
			counter.orders.Add(1)
			w.Operate("service", "freeze", "db", "--timeout", world.Patience.String())
			w.SQL(server, "UPDATE counter SET n = "+w.SQL(rig.OtherServer(server), "SELECT n FROM counter"))
			w.Operate("server", "ready", server, "--copied", "--timeout", world.Patience.String())
			counter.orders.Add(1)
		}
	}
	awaitResponses()
	stop()
	w.Must(<-ended)
	w.WaitStates("s1 up, s2 up")
	for _, server := range []string{"s1", "s2"} {
		if got, want := w.SQL(server, "SELECT n FROM counter"), fmt.Sprint(counter.value.Load()); got != want {
			t.Errorf("%s has counted to %s, the client to %s", server, got, want)
		}
	}
	t.Logf("%d rounds, %d transactions; the longest one took %v, and with a freeze %v",
		rounds, counter.value.Load()/counterStep, counter.longest, counter.longestFrozen)
}

const counterStep = 3

// sqlCounter is a client that increases a number. It can do so only with its setting and its prepared statement.
type sqlCounter struct {
	db     rig.Postgres
	value  atomic.Int64
	orders atomic.Int64 // the test increases it before a freeze and after its end

	longest, longestFrozen time.Duration // of a transaction
}

func (c *sqlCounter) begin() error {
	err := c.db.Login("postgres")
	for _, text := range []string{fmt.Sprint("SET app.step = ", counterStep),
		"PREPARE increase AS UPDATE counter SET n = n + current_setting('app.step')::int RETURNING n"} {
		if err == nil {
			_, err = c.db.Query(text)
		}
	}
	return err
}

func (c *sqlCounter) run(ctx context.Context) error {
	pace := time.NewTicker(5 * time.Millisecond)
	defer pace.Stop()
	for ; ctx.Err() == nil; <-pace.C {
		began, orders := time.Now(), c.orders.Load()
		if err := c.increase(); err != nil {
			return fmt.Errorf("increase %d: %w", c.value.Load(), err)
		}
		if metFreeze := orders%2 == 1 || orders != c.orders.Load(); metFreeze {
			c.longestFrozen = max(c.longestFrozen, time.Since(began))
		} else {
			c.longest = max(c.longest, time.Since(began))
		}
	}
	return nil
}

func (c *sqlCounter) increase() error {
	if err := c.db.SetDeadline(time.Now().Add(world.Patience)); err != nil {
		return err
	}
	next := c.value.Load() + counterStep
	for _, step := range []struct{ query, want string }{{"BEGIN", ""}, {"EXECUTE increase", fmt.Sprint(next)}, {"COMMIT", ""}} {
		got, err := c.db.Query(step.query)
		if err != nil {
			return fmt.Errorf("%s: %w", step.query, err)
		}
		if got != step.want {
			return fmt.Errorf("%s returns %q, want %q", step.query, got, step.want)
		}
	}
	c.value.Store(next)
	return nil
}

// TestPostgresPromotion changes the writable server twice, by the steps in docs/DATABASES.md, while pgbench runs.
func TestPostgresPromotion(t *testing.T) {
	world.ParallelUnlessExhaustive(t)
	transactions, rate := 30, "-R30" // between two changes; per second and pgbench
	if labtest.Exhaustive() {
		transactions, rate = 5000, "-R1000"
	}
	w := world.New(t, lab.Options{})
	w.ServeOn("s1", rig.StartPostgres)
	w.SQL("s1", "CREATE ROLE sttcp LOGIN PASSWORD 'secret'")
	_, err := w.Lab.Host("s1").Run(w.Ctx, "pgbench", "-h", "127.0.0.1", "-U", "postgres", "-i", "-I", "dtGp", "postgres")
	w.Must(err)
	startReplica(w, "s2")
	text, err := os.ReadFile("../../../configs/examples/replicated-postgres.yaml")
	w.Must(err)
	example, err := configs.Parse("example", text, configs.Host{})
	w.Must(err)
	check := example.VirtualIPs[0].Services[0].Health
	w.Must(w.Launch(rig.Config{Services: []rig.Service{{Name: "db", Ports: "5432",
		Extra: fmt.Sprintf("protocol: postgres\nlegs: 1\nstateful: false\nhealth: {send: %q, expect: %q, timeout: 5s}", check.Send, check.Expect)}}}))
	w.WaitStates("s1 up, s2 down")

	var benches []*lab.Process
	for _, mode := range []string{"simple", "extended", "prepared"} {
		bench, err := w.Lab.Host(world.ClientHost).Start("pgbench-"+mode,
			exec.Command("pgbench", "-h", lab.VIP4.String(), "-U", "postgres", "-n", "-c2", "-T3600", "-P1", "-M", mode, rate, "postgres"))
		w.Must(err)
		benches = append(benches, bench)
	}
	awaitTransactions := func(server string) {
		const busyClients = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgbench' AND query ~ '^(END|UPDATE)'"
		goal := sqlNumber(w, server, "SELECT count(*) FROM pgbench_history") + transactions
		w.Until("transactions of all clients at "+server, func() error {
			for _, bench := range benches {
				if !bench.Running() {
					w.Fatalf("pgbench has ended: %s", bench.Log())
				}
			}
			done, clients := sqlNumber(w, server, "SELECT count(*) FROM pgbench_history"), sqlNumber(w, server, busyClients)
			if done < goal || clients < 2*len(benches) {
				return fmt.Errorf("%d clients have done %d of %d", clients, done, goal)
			}
			return nil
		})
	}
	for _, old := range []string{"s1", "s2"} {
		awaitTransactions(old)
		began := time.Now()
		w.Operate("service", "freeze", "db", "--timeout", world.Patience.String())
		stopPostgres(w, old)
		w.SQL(rig.OtherServer(old), "SELECT pg_promote()")
		w.Operate("service", "thaw", "db", "--timeout", world.Patience.String())
		t.Logf("the change from %s to %s took %v", old, rig.OtherServer(old), time.Since(began))
		startReplica(w, old)
	}
	awaitTransactions("s1")

	confirmed := 0
	for _, bench := range benches {
		confirmed += endPgbench(w, bench)
	}
	if stored := sqlNumber(w, "s1", "SELECT count(*) FROM pgbench_history"); stored != confirmed {
		t.Errorf("the history has %d transactions, but pgbench has committed %d", stored, confirmed)
	}
	sum := w.SQL("s1", "SELECT sum(delta) FROM pgbench_history")
	for _, query := range []string{"SELECT sum(abalance) FROM pgbench_accounts", "SELECT sum(tbalance) FROM pgbench_tellers",
		"SELECT sum(bbalance) FROM pgbench_branches"} {
		if got := w.SQL("s1", query); got != sum {
			t.Errorf("%s returns %s, but the history's sum is %s", query, got, sum)
		}
	}
	t.Logf("%d transactions", confirmed)
}

// endPgbench lets pgbench finish its transactions, checks that none has failed, and returns their number.
func endPgbench(w *world.World, bench *lab.Process) int {
	w.Helper()
	w.Must(bench.Signal(unix.SIGALRM)) // as at the end of its time
	err := bench.Wait(w.Ctx)
	summary := pgbenchSummary.FindStringSubmatch(bench.Log())
	if err != nil || summary == nil {
		w.Fatalf("pgbench has failed: %v: %s", err, bench.Log())
	}
	count, err := strconv.Atoi(summary[1])
	w.Must(err)
	return count
}

var pgbenchSummary = regexp.MustCompile(`actually processed: (\d+)\nnumber of failed transactions: 0 `)

func sqlNumber(w *world.World, server, query string) int {
	w.Helper()
	number, err := strconv.Atoi(w.SQL(server, query))
	w.Must(err)
	return number
}

// stopPostgres shuts a server down in the mode "fast", which sends each client a goodbye.
func stopPostgres(w *world.World, server string) {
	w.Helper()
	w.Must(w.Servers[server].Signal(unix.SIGINT))
	w.Must(w.Servers[server].Wait(w.Ctx))
}

// startReplica starts a replica of the other server, and waits until it has caught up.
func startReplica(w *world.World, server string) {
	w.Helper()
	w.ServeOn(server, func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartPostgresReplica(ctx, h, w.Lab.Host(rig.OtherServer(server)))
	})
	w.Until(server+" to be streaming", func() error {
		if state := w.SQL(rig.OtherServer(server), "SELECT state FROM pg_stat_replication"); state != "streaming" {
			return fmt.Errorf("its state is %q", state)
		}
		return nil
	})
}

// TestPreparedTypesStay drains a server whose partner has another type in one of two tables.
func TestPreparedTypesStay(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(rig.StartPostgres)
	w.SQL("s1", "CREATE TABLE same (n bigint); CREATE TABLE changed (n bigint)")
	w.SQL("s2", "CREATE TABLE same (n bigint); CREATE TABLE changed (n double precision)")
	w.MustStart(rig.Config{Services: []rig.Service{{
		Name: "db", Ports: "5432", ServerKeys: map[string]string{"s2": "backup: true"},
		Extra: "protocol: postgres\nlegs: 1\nstateful: false\nhealth: {timeout: 5s}",
	}}})
	prepare := func(query string) *rig.Conn {
		db := rig.Postgres{Conn: w.Dial(lab.VIP4, world.PostgresPort)}
		w.Must(db.Login("postgres"))
		w.Must(db.Prepare("cached", query))
		return db.Conn
	}
	same := prepare("SELECT n FROM same WHERE n = $1")
	changed := []*rig.Conn{prepare("SELECT n FROM changed"), prepare("INSERT INTO changed VALUES ($1)")}
	w.Command("server drain s1 --timeout 100ms", false)
	w.WaitLegs(same, "s2")
	for _, c := range changed {
		w.AwaitStatusOf(c, "a failed join", func(s status.Connection) bool { return s.JoinFailure != "" })
		w.Must(w.HasLegs(c, "s1"))
	}
}
