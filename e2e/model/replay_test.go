//go:build cgo

package model

import (
	"os"
	"slices"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	scenario "sttcp/e2e/harness/world"
	"sttcp/proxy/dataplane/trace"
)

// TestMain lets this program be the lab's test server.
func TestMain(m *testing.M) { scenario.Main(m) }

func replayFile(t *testing.T, path string, logf func(string, ...any)) (steps int, err error) {
	t.Helper()
	file, err := os.Open(path)
	labtest.Must(t, err)
	defer file.Close()
	saved, err := trace.NewReader(file)
	labtest.Must(t, err)
	return replayTrace(saved, logf)
}

// TestReplay replays the file that STTCP_REPLAY names. Without that variable, it tests the replay with a real failover.
func TestReplay(t *testing.T) {
	if path := os.Getenv("STTCP_REPLAY"); path != "" {
		_, err := replayFile(t, path, t.Logf)
		labtest.Must(t, err)
		return
	}
	path := recordFailover(t)
	quiet := func(string, ...any) {}
	steps, err := replayFile(t, path, quiet)
	labtest.Must(t, err)
	t.Logf("%d steps are the same", steps)

	chosen := slices.DeleteFunc(slices.Clone(mistakes), func(m mutation) bool {
		return m.name != "FIN of one server" && m.name != "all bytes are equal"
	})
	if len(chosen) != 2 {
		t.Fatalf("found %d of the 2 mistakes", len(chosen))
	}
	library := buildMutant(t, chosen)
	defer useCore()
	for i, m := range chosen {
		labtest.Must(t, useMutant(library, i))
		_, err := replayFile(t, path, quiet)
		if err == nil || !strings.Contains(err.Error(), "differs\nrecorded from") {
			t.Errorf("the replay does not show the mistake %q", m.name)
		}
		t.Logf("%s: %v", m.name, err)
	}
}

// recordFailover returns the trace that a failed test would keep. It has a connection whose responses differ, and a
// connection that survives its primary.
func recordFailover(t *testing.T) (path string) {
	w := scenario.New(t, lab.Options{})
	w.Lab.TracesAll = true
	w.Serve(scenario.TestServer(9000))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "echo", Ports: "9000", Extra: "health: {interval: 1s, timeout: 10s}\nlag: {limit: 30s}"}}})
	surviving := w.Dial(lab.VIP4, 9000)
	w.Echoes(surviving)
	differing := w.Dial(lab.VIP4, 9000)
	w.Must(differing.Ask("@s1 say one\n@s2 say two", "one"))
	w.Must(lab.Until(w.Ctx, "the difference", func() error { return w.Logged("responses differ") }))
	w.Cause(rig.Killed, w.Lab.Host("s1"))
	w.Echoes(surviving)
	dir := t.TempDir()
	labtest.KeepEvidence(t, w.Lab, dir)
	sockets, err := os.ReadFile(dir + "/rc.ss")
	w.Must(err)
	w.WantOutput(string(sockets), surviving.LocalAddr().String())
	w.WantOutput(string(sockets), "rto:")
	return dir + "/g1.trace"
}
