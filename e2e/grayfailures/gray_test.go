// Package grayfailures tests what happens when something is only slow, which is called a gray failure (Huang et al., HotOS 2017).
// A proxy that mistakes lateness for death does harm where a simpler proxy just waits.
//
// Each row (rows_test.go) disturbs two sides of a lab alike: the gateway with its default timers, and HAProxy. Each side has
// its own servers and clients for four services. The same four rules judge all rows (oracle_test.go).
//
//	go test ./e2e/grayfailures                                     # a sample of the rows
//	go test ./e2e/grayfailures -v -run TestGray/one_server_is_busy # any single row
//	STTCP_FULL=1 go test ./e2e/grayfailures -parallel 4            # the long form
//	STTCP_DURATION=20m go test ./e2e/grayfailures -timeout 0       # random rows in a cluster
//
// The test needs haproxy and nft.
package grayfailures

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

func TestMain(m *testing.M) {
	rig.ServeIfAsked()
	os.Exit(m.Run())
}

// nice gives the test and its programs priority. The default timers are short, and only a row may make a program late, not
// the other tests on this machine.
const nice = -10

func TestGray(t *testing.T) {
	labtest.NeedRoot(t)
	_, err := rig.Program() // a build must not count towards the time limit of a row
	labtest.Must(t, err)
	lab.Renice(os.Getpid(), nice)
	if duration := labtest.Duration(t, 0); duration > 0 {
		runRandomRows(t, duration)
		return
	}
	namesRows := strings.Contains(flag.Lookup("test.run").Value.String(), "/")
	for _, r := range rows {
		if r.isSample || labtest.Full() || namesRows {
			t.Run(r.name, func(t *testing.T) {
				t.Parallel()
				r.run(t)
			})
		}
	}
}

func runRandomRows(t *testing.T, duration time.Duration) {
	random := labtest.Rand(t)
	for began := time.Now(); time.Since(began) < duration; {
		r := rows[random.IntN(len(rows))]
		r.inCluster = !r.isAlone
		if !t.Run(r.name, r.run) {
			return
		}
	}
}

// run carries out a row in a new lab, and judges each service.
func (r row) run(test *testing.T) {
	t := labtest.Limit(test, 3*time.Minute)
	gateway, control := newSides(t, r)
	both := []*side{gateway, control}
	t.Must(concurrently(both, (*side).connectClients))
	holders := gateway.holders(t)
	times := &sendSchedule{begin: time.Now()}
	t.Must(concurrently(both, func(s *side) error { return s.startClients(times) }))
	t.Must(concurrently(both, r.disturb))
	times.endAfter(max(aftermath, minRun-time.Since(times.begin)))
	t.Must(concurrently(both, (*side).waitForClients))

	for _, svc := range services {
		t.Logf("%s: gateway %v, HAProxy %v", svc.name, gateway.crowds[svc].outcomes, control.crowds[svc].outcomes)
		for broken, evidence := range applyRules(r, svc, gateway, control) {
			if evidence != nil {
				t.Errorf("%s: %s: %v", svc.name, broken, evidence)
			}
		}
	}
	if now := gateway.holders(t); !slices.Equal(now, holders) {
		t.Errorf("a takeover although no gateway has died: from %q to %q", holders, now)
	}
}
