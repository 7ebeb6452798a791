//go:build cgo

package model

import (
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/mutate"
	"sttcp/proxy/types/conn"
)

// plainResumeSchedule returns a schedule with these outages and nothing else that fails: two short exchanges, a download
// that takes half a minute, and a last request. The responses have masked text.
func plainResumeSchedule(hasOneLeg bool, outages ...outage) schedule {
	s := plainJoinSchedule(hasOneLeg, outages...)
	s.plan.session.Replay, s.plan.session.Framing = configs.ReplayNothing, configs.FramingHTTP
	s.plan.hungAfter = 30_000
	s.boundary, s.masked = configs.BoundaryHTTP, true
	short, download := exchange{request: 20, response: 100, parts: 1}, exchange{request: 20, response: 200_000, parts: 1}
	s.exchanges = []exchange{short, short, download, short}
	s.readEvery, s.capacity[clientEnd], s.shift[clientEnd] = 500, 3000, 0
	return s
}

// TestResumeScripts plays named situations, each with several seeds. All outages fall into one download. The client is
// served, and each outage is followed by a join.
func TestResumeScripts(t *testing.T) {
	reset := outage{cause: byFailure, failure: aborts, after: 1500, lasts: 500}
	cut := outage{cause: byFailure, failure: cutOff, after: 1500, lasts: 4000}
	drain := outage{cause: byDrain, failure: aborts, after: 1500, lasts: 100}
	for name, s := range map[string]schedule{
		"the only server is lost three times":         plainResumeSchedule(true, reset, cut, reset),
		"both servers are drained in turn":            plainResumeSchedule(true, drain, drain),
		"a second leg joins after each of two losses": plainResumeSchedule(false, reset, reset),
	} {
		t.Run(name, func(t *testing.T) {
			for s.seed = range 10 {
				joinsInDownload := 0
				r := play(s, func(format string, args ...any) {
					if format == switchedOnWithin {
						joinsInDownload++
					}
				})
				if r.err != nil || r.outcome != served || joinsInDownload < len(s.plan.outages) {
					t.Errorf("seed %d: the outcome is %q after %d joins within the download: %v", s.seed, r.outcome, joinsInDownload, r.err)
				}
			}
		})
	}
}

// plainChunkSchedule is plainResumeSchedule for servers that cut different chunks. Most chunks exceed the client's window, so a
// bridge lasts for seconds.
func plainChunkSchedule(outages ...outage) schedule {
	s := plainResumeSchedule(true, outages...)
	s.plan.chunkSizes = [2]int{40_000, 40_000}
	return s
}

// TestBridgeScripts plays named situations within a download, each with several seeds. No limit may excuse another outcome.
func TestBridgeScripts(t *testing.T) {
	reset := outage{cause: byFailure, failure: aborts, after: 1500, lasts: 500}
	drain := outage{cause: byDrain, failure: aborts, after: 1500, lasts: 100}
	takeOver := func(s *schedule, at int64) { s.takeover, s.plan.losesResets = crashAt(at), true }
	for name, c := range map[string]struct {
		outage  outage
		strike  func(s *schedule, at int64)
		outcome string
	}{
		"a server is lost":    {reset, func(*schedule, int64) {}, served},
		"a server is drained": {drain, func(*schedule, int64) {}, served},
		"a reload":            {drain, func(s *schedule, at int64) { s.daemonAway = span{at, at + 200} }, served},
		"the bridge's server fails too": {
			reset, func(s *schedule, at int64) { s.plan.bridgeFault = &bridgeFault{aborts, at, 100} }, served,
		},
		"a takeover after the drained server has missed its RST": {drain, takeOver, "bridge interrupted"},
	} {
		t.Run(name, func(t *testing.T) {
			played := 0
			for seed := range uint64(10) {
				s := plainChunkSchedule(c.outage)
				s.seed = seed
				c.strike(&s, longest)
				moments := s.bridgeMoments()
				if len(moments) == 0 || moments[len(moments)-1]-moments[0] < 1000 {
					continue // the client's chunk was almost full
				}
				c.strike(&s, moments[0]+100)
				played++
				if r := play(s, nil); r.err != nil || r.outcome != c.outcome || r.bridged == 0 && c.outcome == served {
					t.Errorf("seed %d: the outcome is %q after %d segments of a bridge: %v", seed, r.outcome, r.bridged, r.err)
				}
			}
			if played < 5 {
				t.Errorf("only %d seeds have a long bridge", played)
			}
		})
	}
}

// The data plane does not rely on the daemon for R7.
func TestBridgeNeedsResetLeg(t *testing.T) {
	const end = packetTestResponse + 10
	d := newSolePacketTest(t)
	d.allowResume()
	attempt := d.replay().Attempt
	d.answer(leg0, packetTestResponse, end, 0)
	d.order(conn.ParkForResume(attempt))
	passes := func(attempt uint8, seq uint32) bool {
		d.step.origin = originReleased
		d.receive(leg0, segment{seq: packetTestFirst + seq, ack: uint32(attempt), length: 5, flags: flagACK})
		d.step.origin = originWire
		return d.sent(clientEnd) != nil
	}
	if d.order(conn.ResetLeg(attempt, packetTestFirst+end)); d.sent(leg0) != nil || passes(attempt, end) {
		t.Fatal("the bridge begins, although the client may still need the previous leg")
	}
	d.acknowledge(end, openWindow)
	if d.order(conn.ResetLeg(attempt, packetTestFirst+end)); d.sent(leg0) == nil || d.sent(leg0).flags != flagRST {
		t.Fatalf("the previous leg gets %+v, want a RST", d.sent(leg0))
	}
	if passes(attempt+1, end) || passes(attempt, end+1) || !passes(attempt, end) {
		t.Error("only the next bytes of the current join may pass")
	}
}

// The daemon crashes while its command to detach is on its way. The next daemon must follow the connection, although the first tap
// that it reads is older than the idle mark (H2).
func TestDaemonCrashesAtDetach(t *testing.T) {
	const drainAt = 1070 // the daemon has read the first response, but has not marked the connection yet
	s := plainResumeSchedule(true, outage{cause: byDrain, failure: dies, after: drainAt, lasts: 100})
	s.exchanges, s.readEvery = plainSchedule(100).exchanges, 0
	s.plan.commandTakes, s.plan.daemonCrashes, s.daemonAway = 40, true, span{drainAt + 2, 3000}
	for s.seed = range 10 {
		if r := play(s, nil); r.err != nil || r.outcome != served {
			play(s, t.Logf)
			t.Fatalf("seed %d: the outcome is %q: %v", s.seed, r.outcome, r.err)
		}
	}
}

// The data plane does not rely on the daemon for J3.
func TestResumeWaitsForClient(t *testing.T) {
	for _, clientHasAll := range []bool{false, true} {
		d := newSolePacketTest(t)
		d.allowResume()
		command := d.replay()
		d.answer(leg0, packetTestResponse, packetTestResponse+10, 0)
		if clientHasAll {
			d.acknowledge(packetTestResponse+10, openWindow)
		}
		command.Ends[1] += 10
		command.Resumes, command.Replaces = true, true
		if d.order(command); (d.phase() == conn.JoinSwitchedOn) != clientHasAll {
			t.Errorf("the client has all bytes: %v; the join is in phase %d", clientHasAll, d.phase())
		}
	}
}

// A second leg has joined a few bytes before the place at which its client has stopped reading. It must get room for them, or
// the connection counts as unconfirmed for as long as the client pauses. See must_catch_up().
func TestResumedBackupGetsRoomForProof(t *testing.T) {
	const rest = 16
	d := newSolePacketTest(t)
	d.allowResume()
	command := d.replay()
	command.Resumes = true
	command.Digest = entryOf(&d.conn).Progress().Digest.Sum
	d.answer(leg0, packetTestResponse, packetTestResponse+rest, 0)
	d.acknowledge(packetTestResponse+rest, 0)
	if d.order(command); d.phase() != conn.JoinSwitchedOn {
		t.Fatalf("the join is in phase %d", d.phase())
	}
	if s := d.sent(leg1); s == nil || s.window < rest+1460 {
		t.Errorf("the new leg gets %+v, want room for a whole segment", s)
	}
}

// daemonMistakes each break a rule of resume in the daemon. The name begins with the rule whose check must find it.
var daemonMistakes = map[string]mutate.Mutation{
	"R1: each method is safe": {
		File: "../../proxy/protocol/session/http.go", Old: "case f.requests.IsRepeatable():", New: "case true:",
	},
	"R3: the digests are not compared": {
		File: "../../proxy/streams/join/resume/catchup.go", Old: "&& u.digest != u.goal", New: "&& false",
	},
	"R7: a bridge does not wait for the standbys": {
		File: "../../proxy/streams/join/resume/bridge.go", Old: "standbysKnow == nil || standbysKnow(now, u.conn.ID)", New: "standbysKnow == nil || true",
	},
	"H1: an idle connection gets a leg": {
		File: "../../proxy/streams/join/resume/policy.go", Old: "p.conn.CanJoinNow() && p.conn.HasHeldRequest()", New: "p.conn.CanJoinNow()",
	},
	"H3: a failed check counts as a hang": {
		File: "../../proxy/streams/join/resume/probe.go", Old: "now.Sub(d.stalledSince) >= lagLimit", New: "true",
	},
	"R4: casualties do not count": {
		File: "../../proxy/streams/join/resume/failedservers.go", Old: "failures >= maxFailedServers", New: "failures < 0",
	},
}

// TestMistakesOfDaemon is TestMistakes for the Go packages. It compiles the model once for each mutation, so without
// STTCP_FULL=1 it only checks that the mutations still apply.
func TestMistakesOfDaemon(t *testing.T) {
	for name, m := range daemonMistakes {
		t.Run(name, func(t *testing.T) {
			out, hasRun := m.Test(t, "^Test(Resumes|Chunks)$")
			rule, _, _ := strings.Cut(name, " ")
			_, finding, isFound := strings.Cut(out, "): "+rule)
			if hasRun && !isFound {
				t.Fatalf("the model does not find it:\n%s", out)
			}
			line, _, _ := strings.Cut(finding, "\n")
			t.Log(line)
		})
	}
}
