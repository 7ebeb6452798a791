package resume

import (
	"slices"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
)

// TestLineOfLostRequest checks the log's line for a POST that dies with its server. A server's ordinary close is no failure.
func TestLineOfLostRequest(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*fixture, string){"killed": (*fixture).kill, "cut off": (*fixture).cutOff} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := newFixture(t, impatient)
			answered := &fileRequest{size: 600, query: "framing=close"}
			v.send(answered)
			v.checkResult(answered, theFile)
			v.CloseAndCheckLine(v.conn, "end=server_closed")

			v.conn = v.Dial(lab.VIP4, 80)
			post := &fileRequest{method: "POST", query: "stall=head"}
			v.send(post)
			server := v.waitExecutor(post)
			source := v.SourceAt(server)
			fault(v, server)
			v.checkResult(post, anyError)
			stall := v.CloseAndCheckLine(v.conn, "server="+server+" backup=- end=request_lost", "sources="+source)
			if name == "cut off" && stall < 500*time.Millisecond { // the gateway probes a silent server for longer than this
				t.Errorf("the stall of %v lacks the wait for the silent server", stall)
			}
			if failed := v.Service("svc").FailedConnections; failed != 1 {
				t.Errorf("%d connections count as failed, want 1", failed)
			}
		})
	}
}

// TestLineOfResume checks the log's line for a download that outlives two servers, which is more than the table's entry holds.
func TestLineOfResume(t *testing.T) {
	t.Parallel()
	v := newFixture(t, "", "s3")
	r := &fileRequest{query: "stall=1048576"}
	first := v.download(r)
	firstSource := v.SourceAt(first)
	v.cutOff(first)
	v.readPart(r)
	second := slices.DeleteFunc(v.executors(r), func(host string) bool { return host == first })[0]
	secondSource := v.SourceAt(second)
	v.cutOff(second)
	v.checkResult(r, theFile)
	stall := v.CloseAndCheckLine(v.conn, "backup=-", "changes=2", first+":silent", second+":silent", firstSource, secondSource)
	// The gateway probes a silent server for longer than this, so a busy machine cannot fail the check.
	if stall < 500*time.Millisecond {
		t.Errorf("the stall of %v lacks the wait for the silent server", stall)
	}
}
