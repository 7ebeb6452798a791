package applications

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/e2e/lab"
	"sttcp/e2e/lab/labtest"
	"sttcp/proxy/status"
)

// As in testdata/shared.py.
const (
	sharingClients  = 8
	requestsPerStep = sharingClients * 25
)

const serialize = "serialize: true"

var divisor = flag.Int("divisor", 1, "divide the counts of TestSerializedCounts by this number")

var sharedData = column{
	name: "shared data",
	description: "For stateful services, with `serialize: true`: eight clients change the same data at full speed, and the backup must " +
		"not diverge. Then the primary is killed while they work.",
	sharesData: true,
	expected: func(r row) outcome {
		if r.shared.script == "" {
			return untried
		}
		return survives
	},
	cause: func(t *trial) {
		t.checkBothUp()
		t.client.workDuring(func() { killServer(t) })
	},
}

// text returns the paragraph for the document, or "".
func (s sharing) text() string {
	if len(s.keys) == 0 {
		return s.use
	}
	return s.use + " For such clients, add `" + strings.Join(s.keys, "` and `") + "` to the service."
}

// TestSerializedCounts looks for rare mistakes in the order, also while one server gets its requests late or twice.
func TestSerializedCounts(t *testing.T) {
	if !labtest.Full() {
		t.Skip("needs STTCP_FULL=1")
	}
	for _, c := range []struct {
		row   string
		count int
		work  func(t *trial, count int)
	}{
		{"Redis", 1_000_000, makeRequests},
		{"MQTT", 200_000, makeRequests},
		{"pgbench", 50_000, runBuiltinPgbench},
	} {
		try := func(test *testing.T, path lab.Path, count int) {
			t := newTrial(test, rowNamed(c.row), sharedData)
			t.Must(t.s2.SetPath(path))
			begin := time.Now()
			c.work(t, count)
			t.checkBothUp()
			t.Logf("%d in %v without a divergence", count, time.Since(begin).Round(time.Millisecond))
		}
		count := c.count / *divisor
		t.Run(c.row+"/near", func(t *testing.T) { try(t, lab.Path{}, count) })
		t.Run(c.row+"/lossy", func(t *testing.T) { try(t, lab.Path{Delay: time.Millisecond, Loss: 0.1}, count/10) })
	}
}

// TestSerializedTakeover loses the gateway while transactions contend for a row. That may cost the backup, but no confirmed write.
func TestSerializedTakeover(test *testing.T) {
	if !labtest.Full() {
		test.Skip("needs STTCP_FULL=1")
	}
	inCluster := sharedData
	inCluster.needsCluster = true
	t := newTrial(test, rowNamed("PostgreSQL"), inCluster)
	makeRequests(t, requestsPerStep)
	t.checkBothUp()

	begin := time.Now()
	var working sync.WaitGroup
	working.Go(func() { t.client.steps(2 * stepsAround) })
	killGateway(t)
	atLoss := t.psql(t.s1, "TABLE total")
	working.Wait()
	t.checkClientWorks("after the takeover")
	confirmed := fmt.Sprint(t.client.done * requestsPerStep)
	if atLoss == confirmed {
		t.Fatal("the clients had finished before the gateway was lost")
	}
	t.Logf("the gateway was lost after %s of %s transactions; the clients needed %v", atLoss, confirmed, time.Since(begin))
	for _, s := range t.servers() {
		t.Logf("%s is %s %s", s.Name, s.State, s.Reason)
		if s.State != "up" {
			continue
		}
		if got := t.psql(t.Lab.Host(s.Name), "SELECT count(*) FROM orders"); got != confirmed {
			t.Errorf("%s has %s of %s confirmed orders", s.Name, got, confirmed)
		}
	}
}

func rowNamed(name string) row {
	return rows[slices.IndexFunc(rows, func(r row) bool { return r.name == name })]
}

func makeRequests(t *trial, count int) {
	t.client = t.startClient(1)
	t.client.steps(count / requestsPerStep)
	t.checkClientWorks("without a fault")
}

// runBuiltinPgbench runs pgbench's own script, in which all transactions change the same branch. Few of its responses depend on
// the order, so the test compares the order of the history too, without the servers' times.
func runBuiltinPgbench(t *trial, count int) {
	for _, h := range []*lab.Host{t.s1, t.s2} {
		t.run(h, "pgbench", "--host=127.0.0.1", "--username=postgres", "--initialize", "--init-steps=dtGp", "postgres")
	}
	t.run(t.Lab.Host("rc"), "env", "PGPASSWORD=secret", "pgbench", "--host", lab.VIP4.String(), "--username=app", "--no-vacuum",
		"--client", fmt.Sprint(sharingClients), "--transactions", fmt.Sprint(count/sharingClients), "postgres")
	const history = "SELECT count(*), md5(string_agg((tid, aid, delta)::text, '' ORDER BY xmin::text::bigint)) FROM pgbench_history"
	if first, second := t.psql(t.s1, history), t.psql(t.s2, history); first != second {
		t.Errorf("the servers have different histories: %s and %s", first, second)
	}
}

// servers returns the servers, as the active gateway lists them.
func (t *trial) servers() []status.Server {
	t.Helper()
	st, err := t.Gateway.Admin.Status(t.Ctx)
	t.Must(err)
	return st.Servers
}

// checkBothUp ends the test if a server has diverged, or is stale.
func (t *trial) checkBothUp() {
	t.Helper()
	for _, s := range t.servers() {
		if s.State != "up" {
			t.Fatalf("%s is %s: %s", s.Name, s.State, s.Reason)
		}
	}
}
