//go:build cgo

package model

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sttcp/proxy/dataplane/bpf"
)

// mutation breaks one rule of the core.
type mutation struct {
	name      string // if it begins with a rule and a colon, the check of this rule must find the mutation
	function  string // of proxy/dataplane/bpf/core
	statement string // C code that runs at the top of this function
	firstSeed uint64 // the search begins here, to save time; the test logs the seed that it has found
}

var mistakes = []mutation{
	// What the data plane acknowledges.
	{"ack of one server", "common_ack", "return primary_leg(c)->rcv_nxt;", 2},
	{"SACK of one server", "trim_sack", "return;", 45},
	{"window of one server", "common_edge", "return seq_max(primary_leg(c)->rcv_edge, common_ack(c));", 0},
	{"ack of unsent data", "leg_ack", "return c->client.acked;", 2},
	{"acks ignore insertions", "seqmap_ack", "return ack - m->before;", 7},
	{"probes of servers are dropped", "must_probe_client", "return is_client_seq_unknown(c) && !s->found.pass;", 1852},
	{"keep-alives fail in an outage", "is_outage", "return false;", 18801},

	// What it accepts.
	{"any numbers of the client", "is_acceptable_from_client", "return in->flags & TCP_ACK;", 10},
	{"any numbers of a server", "is_acceptable_from_server", "return true;", 3},
	{"any number in a reset", "is_exact_reset", "return true;", 10},

	// How connections and legs end.
	{"FIN of one server", "decide_primary_close", "return close_client(c, s, data_sent(primary_leg(c)));", 10},
	{"reset of one server", "server_reset", "if (s->in.seq == leg_at(c, s->from)->snd_nxt && is_conn_open(c)) return abort_all(c, s);", 38},
	{"servers get no reset", "reset_leg", "return 0;", 14},
	{"refusal is silence", "is_refusal", "return false;", 561},
	{"an outage counts as silence", "is_dead", "return is_only_one_not_up(s, l) || s->now - leg_at(c, l)->awaited_at > 2 * PROBE_EVERY;", 4284},
	{"slow server stays", "has_lagged", "return false;", 87},
	{"wait: a reset that the client ignores is not repeated", "follow_up_reset", "return cancel_recheck(c), 0;", 21188},
	{"dead server stays", "is_dead", "return false;", 1598},

	// The phases. Both mutations are undone within their step, so only WATCH_TRANSITION shows them.
	{"transition: a connection opens again", "step_serving", "enter(c, PHASE_OPENING); enter(c, PHASE_SERVING);", 0},
	{"phase: a connection without a session is held", "step_serving", "enter(c, PHASE_HOLDING); enter(c, PHASE_SERVING);", 0},

	// The proof.
	{"everything is proven", "owes_proof", "return false;", 325},
	{"any backup can replace", "is_protected", "return true;", 325},
	{"failover barrier is ignored", "is_protected", "return !owes_proof(c);", 57528},
	{"all bytes are equal", "take_payload", "s->rx_plan.is_equal = 1;", 0},
	{"all digests agree", "compare_digests", "c->proof.balance = 0;", 6868},
	{"acks pass the proof", "proof_limit", "return leg_at(c, l)->snd_nxt;", 40914},
	{"no verdict counts", "is_current", "return false;", 99},
	{"no shadow leg can shift", "can_shift", "return false;", 99},
	{"a splice never ends", "advance_splice", "return true;", 2255},
	{"wait: a failover awaits a turn after a lost response", "has_lost_response", "return false;", 1002428},
	{"P4: any primary is dropped", "is_irreplaceable", "return false;", 8255},

	// Probes after a takeover.
	{"servers get probes that a firewall drops", "probe_seq", "return leg->rcv_nxt - FAR;", 56},
	{"clients get probes that a firewall drops", "likely_client_ack", "return c->client.acked;", 2716},

	// The gate.
	{"no gate", "has_gate", "return false;", 36},
	{"stateful responses bypass the gate", "must_wait_for_backup", "return false;", 0},
	{"a late backup holds the gate", "has_held_too_long", "return false;", 0},
	{"a segment is never cut", "gated_end", "if (seq_after(releasable(c, s), s->in.seq)) return s->in.seq + s->in.len;", 0},
	{"bytes beyond a gap need no comparison", "record_match", "s->found.matches_ahead = 1; s->rx_plan.match.to = s->in.seq + s->in.len;", 0},
	{"deadlock: a verdict never applies", "can_shift", "if (c->gate.status == GATE_CLOSED) return false;", 61},
	{"a gap counts as passed", "released_seq", "return c->sent.end;", 0},

	// The store.
	{"store: it keeps only what the client lacks", "first_needed", "return released_seq(c);", 0},
	{"store: its loss is ignored", "drop_stored", "return 0;", 0},
	{"store: it takes more than it has room for", "rx_plan_limit", "return s->in.seq + s->in.len;", 0},

	// Stateful services.
	{"data plane drops a leg alone", "may_drop_alone", "return true;", 0},
	{"inactive server answers", "is_active", "return true;", 4068},
	{"end is not checked", "closes_alone", "return false;", 11},
	{"data pass a freeze", "is_frozen_out", "return false;", 39},
}

// joinMistakes are found by join schedules.
var joinMistakes = []mutation{
	{"J1: the joining leg's data pass", "joining_segment", "if (s->in.len) { s->found.pass = 1; to_client(c, s); }", 0},
	{"J1: ACKs wait for the joining leg", "to_client", "if (c->join.state == JOIN_REPLAYING && !s->found.pass) return 0;", 0},
	{"J2: requests end anywhere", "rests_at", "return c->client.acked == c->sent.end && c->sent.end == command->response_end;", 95},
	{"J3: the client may lack a response", "rests_at", "return c->client.snd_nxt == command->request_end && c->sent.end == command->response_end;", 23},
	{"J4: the former leg stays", "switch_on", "s->command.replaces &= is_suspended(c);", 0},
	{"J5: a hold outlasts a failed join", "is_held", "if (c->join.state > JOIN_SWITCHED_ON) return true;", 0},
	{"any server suits", "suits_connection", "return true;", 0},
	{"any numbers of a joining server", "is_acceptable_from_joining", "return true;", 174},
	{"the end of the only server passes", "withholds_end", "return false;", 70},
	{"a parked server is heard", "parked_server_segment", "if (s->in.len) { s->found.pass = 1; to_client(c, s); }", 0},
	{"a new leg inherits the proof", "renew_proof", "return;", 0},
}

// resumeMistakes are found by resume schedules. TestMistakesOfDaemon has those against R1 and R4.
var resumeMistakes = []mutation{
	{"R2: a new request does not stop a resume", "has_no_new_request", "return true;", 19548},
	{"R3: the former leg goes before all is proven", "covers_client", "return true;", 96},
	{"H1: a connection is detached within an exchange", "update_idle", "if (s->command.kind == COMMAND_DETACH) c->client.is_idle = 1;", 0},
	{"an only leg is not digested", "keeps_digest", "return false;", 0},
	{"a skip covers missing bytes", "has_all_earlier", "return true;", 0},
}

// failoverMistakes are found by schedules with a manual failover.
var failoverMistakes = []mutation{
	{"manual failover: the backup is not probed", "has_answered_probe", "return true;", 2290},
	{"manual failover: the backup may be down", "keeps_up", "return true;", 644},
	{"manual failover: any leg can be spared", "can_spare", "return true;", 8},
}

// distantMistakes are found by schedules with a distant client.
var distantMistakes = []mutation{
	{"P6: a server gets its own last timestamp", "leg_echo", "return leg_at(c, l)->tsval;", 0},
	{"P6: the clock stands still at a failover", "continue_clock", "c->leg[c->primary].ts_offset = c->sent.tsval + 1 - primary_leg(c)->tsval; return;", 189},
	{"P6: the gate acknowledges what it holds", "leg_ack", "if (is_gate_closed(c, s)) return proof_limit(c, l);", 0},
	{"a deferred accept gets another echo", "leg_echo", "if (may_be_accepting(c, leg_at(c, l))) return leg_at(c, l)->tsval - OUTAGE;", 0},
}

// crashMistakes are found by schedules that are steered at a gateway's crash. Each gives a client wrong bytes.
var crashMistakes = []mutation{
	{"P3: the standby need not confirm", "is_confirmed", "return true;", 0},
	{"P3: masked text needs no confirmation", "request_confirmation", "if (status == GATE_UNCONFIRMED_BARRIER) return;", 0},
	{"P3: the gate closes before the backup has caught up", "may_close", "return has_gate(c, s) && s->from == !c->primary;", 0},
	{"P3: a missed verdict does not matter", "doubt_alignment", "c->proof.is_doubted = 0; return;", 0},
	{"P3: a verdict passes after its daemon has ended", "is_confirmed", "if (!s->policy.needs_confirmation) return true;", 2019548},
}

// chunkMistakes are found by schedules whose servers cut different chunks.
var chunkMistakes = []mutation{
	{"no bridge passes", "pass_bridge", "return;", 0},
	{"a connection cannot rest after a bridge", "record_bridged", "return;", 3182},
}

// pauseMistakes are found by schedules whose client pauses.
var pauseMistakes = []mutation{
	{"P7: the window is no limit", "window_limit", "return c->sent.end + MAX_FLIGHT;", 0},
	{"pause: the backup gets only the client's window", "must_catch_up", "return false;", 0},
	{"pause: the servers overtake each other", "must_fill_window", "return false;", 0},
	{"pause: an ACK counts as a probe", "has_probe_number", "return seq_after(leg_at(c, s->from)->snd_nxt, s->in.seq);", 0},
	{"pause: held bytes wait for their retransmission", "classify_window", "return 0;", 0},
	{"pause: a successor lacks the held bytes", "restored_segment", "return;", 0},
}

// leaveMistakes are found by schedules whose client leaves.
var leaveMistakes = []mutation{
	{"leave: each early stop is a difference", "seems_abandoned", "return false;", 0},
	{"leave: no early stop is a difference", "handle_early_stop", "return abandon_proof(c, s);", 0},
}

// refusalMistakes are found by schedules whose servers refuse a request.
var refusalMistakes = []mutation{
	{"refusal: a FIN and a RST are not alike", "have_refused_alike", "return false;", 0},
	{"refusal: a slow primary seems to go on", "is_primary_late", "return false;", 0},
	{"refusal: the primary's FIN passes", "backup_lacks_data", "return false;", 0},
	{"a FIN confirms a job that the backup has left unread", "may_have_discarded", "return false;", 0},
	{"a FIN confirms a job before the backup's RST has arrived", "may_reset_follow", "return false;", 0},
	{"a RST after a FIN means nothing", "record_abort", "return;", 0},
	{"each RST of the backup is a refusal", "have_refused_alike", "return true;", 0},
	{"a backup that resets with a closed window stays", "backup_blocks_client", "return backup_lacks_data(c);", 0},
	{"a backup that resets alone stays", "handle_reset_backup", "return;", 0},
}

// redispatchMistakes are found by schedules whose first servers have failed together.
var redispatchMistakes = []mutation{
	{"a further server is no spare", "add_spare", "return;", 0},
	{"a further server inherits a refusal", "retry_leg", "return set_leg_state(c, l, LEG_SYN_SENT);", 0},
	{"silent servers are never replaced", "is_syn_repeated", "return false;", 0},
}

// ageMistakes are found by schedules whose connection gets old.
var ageMistakes = []mutation{
	{"duplicate acks are dropped", "answers_client", "return false;", 107},
	{"clock goes back", "continue_clock", "return;", 1082},
	{"a server's old timestamp stays", "record_server_clock", "c->leg[s->from].received_at = s->now;", 0},
	{"the client's old timestamp stays", "record_client_clock", "c->client.checked_at = s->now; c->client.keep_alives = 0;", 0},
	{"a clock may fall behind", "set_clock", "if (seq_after(tsval, clock_of(leg) + CLOCK_MARGIN)) return;", 0},
	{"a server's echo does not matter", "shift_client_clock", "return;", 500},
	{"gigabytes: the bases stay", "advance_bases", "return false;", 175},
	{"gigabytes: the handshake comes round", "record_client", "if (s->in.ack == c->sent.iss) c->client.lacks_syn_ack = 1, c->client.acked = s->in.ack;", 139},
}

// hostileMistakes are found by schedules whose client lies.
var hostileMistakes = []mutation{
	{"P8: a segment may begin anywhere", "strip_early_content", "return;", 0},
	{"P8: a probe carries any data", "may_carry_data", "return true;", 0},
	{"P9: a reset has only the client's number", "reset_leg", "return to_leg(c, s, l, c->client.snd_nxt, TCP_RST);", 0},
	{"P10: each connection is a witness", "record_ambiguity", "return 0;", 550},
	{"storm: each ACK draws the header", "add_header", "s->found.is_unsolicited = 0;", 0},
}

// backupMistakes are found by schedules whose backup has a fault.
var backupMistakes = []mutation{
	{"a backup's FIN is a response", "lacks_reply", "if (is_primary(c, l) && c->client.closed && has_closed(backup_leg(c)) && !has_closed(primary_leg(c))) return true;", 2223},
	{"any open window is progress", "has_kept_reading", "return !is_full(c, leg);", 1694},
}

// habitMistakes are found by schedules whose endpoints do not behave like Linux.
var habitMistakes = []mutation{
	{"keep-alive: a byte makes it a retransmission", "is_padded_keep_alive", "return false;", 0},
	{"echo: each tick is a millisecond", "long_round_trip", "return LONG_ROUND_TRIP;", 0},
	{"echo: the former primary's timestamp passes", "may_echo_former_primary", "return false;", 0},
	{"a server's probe is lowered again", "repeats_probe", "return false;", 554},
	{"P7: the byte of a window probe passes", "window_limit", "if (!c->changes && !c->join.count) return c->sent.end + MAX_FLIGHT;", 0},
	{"wait: a recovery never times out", "time_out_recovery", "return 0;", 4880},
}

// TestBlindTrust checks the model: it finds wrong bytes if a standby trusts its records after its sync promise has expired.
func TestBlindTrust(t *testing.T) {
	for seed := range uint64(searchLength) {
		s := newCrashSchedule(seed)
		s.trustsBlindly = true
		if err := play(s, nil).err; err != nil && strings.HasPrefix(err.Error(), "P3") {
			t.Logf("seed %d: %v", seed, err)
			return
		}
	}
	t.Errorf("none of %d schedules gives a client wrong bytes", searchLength)
}

// searchLength is the number of schedules in which the model must find a mutation.
const searchLength = 30_000

// TestMistakes checks the model: for each mutation in the core, it finds a schedule that fails only with this mutation.
func TestMistakes(t *testing.T) {
	all := slices.Concat(mistakes, joinMistakes, resumeMistakes, failoverMistakes, distantMistakes, crashMistakes, pauseMistakes,
		leaveMistakes, refusalMistakes, redispatchMistakes, ageMistakes, hostileMistakes, backupMistakes, habitMistakes, chunkMistakes)
	library := buildMutant(t, all)
	for i, m := range all {
		f := ordinary
		switch {
		case slices.Contains(joinMistakes, m):
			f = joining
		case slices.Contains(resumeMistakes, m):
			f = resuming
		case slices.Contains(chunkMistakes, m):
			f = rechunking
		case slices.Contains(failoverMistakes, m):
			f = manualFailover
		case slices.Contains(distantMistakes, m):
			f = distant
		case slices.Contains(crashMistakes, m):
			f = crashing
		case slices.Contains(pauseMistakes, m):
			f = pausing
		case slices.Contains(leaveMistakes, m):
			f = leaving
		case slices.Contains(refusalMistakes, m):
			f = refusing
		case slices.Contains(redispatchMistakes, m):
			f = redispatching
		case slices.Contains(ageMistakes, m):
			f = growingOld
		case slices.Contains(hostileMistakes, m):
			f = hostile
		case slices.Contains(backupMistakes, m):
			f = faultyBackup
		case slices.Contains(habitMistakes, m):
			f = foreign
		}
		rule, _, _ := strings.Cut(m.name, ": ")
		if rule == m.name {
			rule = ""
		}
		t.Run(m.name, func(t *testing.T) {
			defer useCore()
			for seed := m.firstSeed; seed < m.firstSeed+searchLength; seed++ {
				if err := useMutant(library, i); err != nil {
					t.Fatalf("load the mutant: %v", err)
				}
				failure := play(f.newSchedule(seed), nil).err
				isFound := failure != nil && strings.HasPrefix(failure.Error(), rule)
				if useCore(); isFound && play(f.newSchedule(seed), nil).err == nil {
					t.Logf("seed %d: %v", seed, failure)
					return
				}
			}
			t.Errorf("none of %d schedules from seed %d fails if %s begins with %q", searchLength, m.firstSeed, m.function, m.statement)
		})
	}
}

// mutantSource is the library's main file. useMutant sets its variables; mistake is an index of mutations.
const mutantSource = `int mistake;
unsigned short *mutant_watched;
#define WATCH_TRANSITION(from, to) (mutant_watched[from] |= 1 << (to))
#include "decide.h"
int mutant_begin(struct conn *c, struct step *s) { return begin_step(c, s); }
int mutant_decide(struct conn *c, struct step *s) { return decide(c, s); }
`

// buildMutant compiles a copy of the core with all mutations, and returns the path of this shared library.
func buildMutant(t *testing.T, mistakes []mutation) string {
	t.Helper()
	files := readCore(t)
	for i, m := range mistakes {
		if !insert(files, m.function, fmt.Sprintf(" if (mistake == %d) { %s }", i, m.statement)) {
			t.Fatalf("mistake %q: the core has no function %s", m.name, m.function)
		}
	}
	files["mutant.c"] = mutantSource
	dir := writeCore(t, files)
	library := filepath.Join(dir, "mutant.so")
	// With -I, the core's limits.h would hide that of the C library.
	gcc := exec.Command("gcc", "-O1", "-shared", "-fPIC", "-iquote", dir, "-o", library, filepath.Join(dir, "mutant.c"))
	if out, err := gcc.CombinedOutput(); err != nil {
		t.Fatalf("compile the mutant: %v\n%s", err, out)
	}
	return library
}

// readCore returns the text of the core's files by their names.
func readCore(t *testing.T) map[string]string {
	t.Helper()
	entries, err := bpf.Core.ReadDir("core")
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for _, e := range entries {
		text, err := bpf.Core.ReadFile("core/" + e.Name())
		if err != nil {
			t.Fatal(err)
		}
		files[e.Name()] = string(text)
	}
	return files
}

// writeCore writes files to a new folder, and returns its path.
func writeCore(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// insert adds code at the top of a function's body. It returns false if no file defines the function.
func insert(files map[string]string, function, code string) bool {
	head := regexp.MustCompile(`(?m)^(?:INLINE|FUNCTION)\b[^(\n]*\b` + function + `\([^)]*\)\s*\{`)
	for name, text := range files {
		if at := head.FindStringIndex(text); at != nil {
			files[name] = text[:at[1]] + code + text[at[1]:]
			return true
		}
	}
	return false
}
