package applications

import (
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/operator/status"
)

// As in testdata/shared.py.
const (
	sharingClients  = 8
	requestsPerStep = sharingClients * 25
)

const serialize = "serialize: true"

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

// TestSerializedCounts looks for rare mistakes in the order, also while one server gets its requests late or twice. The
// gateway has no framing for MQTT, and these clients have no last wills and never send ahead.
func TestSerializedCounts(t *testing.T) {
	if !labtest.Full() {
		t.Skip("needs STTCP_FULL=1")
	}
	broker := rowNamed("MQTT")
	broker.config, broker.shared = "../../e2e/applications/testdata/serialized.yaml", sharing{script: "shared.py mqtt"}
	try := func(test *testing.T, path lab.Path, count int) {
		t := newTrial(test, broker, sharedData)
		t.Must(t.s2.SetPath(path))
		begin := time.Now()
		makeRequests(t, count)
		t.checkBothUp()
		t.Logf("%d in %v without a divergence", count, time.Since(begin).Round(time.Millisecond))
	}
	count := labtest.Size(0, 10_000, 200_000)
	t.Run("near", func(t *testing.T) { try(t, lab.Path{}, count) })
	t.Run("lossy", func(t *testing.T) { try(t, lab.Path{Delay: time.Millisecond, Loss: 0.1}, count/10) })
}

func rowNamed(name string) row {
	return rows[slices.IndexFunc(rows, func(r row) bool { return r.name == name })]
}

func makeRequests(t *trial, count int) {
	t.client = t.startClient(1)
	t.client.steps(count / requestsPerStep)
	t.checkClientWorks("without a fault")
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
