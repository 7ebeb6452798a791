// Package ordinarydays tests ordinary days, on which clients pause, leave and misbehave. A seed invents a trial: a hundred scripts for
// clients and servers, a mode, a wire, perhaps a bad neighbour, and at most one event. Each script runs twice at the same time:
//
//	rc -- router --+-- s6                          directly
//	               +-- g1 --+-- s1, s2, maybe s3   through the gateway
//	stranger ------+        +-- s4, s5             the neighbour's service
//
// The direct connection is the oracle, and these are its rules:
//
//  1. The same bytes arrive in both directions, and the connection ends in the same way, as far as TCP guarantees that.
//  2. No step takes much longer than directly. An event adds only the pause that docs/GUARANTEES.md promises. The gateway
//     never needs its last resort against a deadlock, the reset with `end=gate_timeout`.
//  3. Without an event, no server changes its state, no leg is dropped, and no warning is logged. A stateful service
//     becomes unverified only if a client has sent bytes that it never saw acknowledged, or that a server has left unread.
//  4. A connection that was called protected survives the event, and a quiet connection becomes protected.
//  5. The log's `end` and `stall` agree with what the client saw.
//  6. Afterwards the store, the table and the daemon's sessions are empty.
//
// These rules also hold beside a faulty backup, which must not cost the primary a leg or its state (backup_test.go).
//
// A documented limit may excuse a prompt error. It excuses a wait only if a direct connection would wait too, or if no daemon runs.
//
// Read the files in this order: script, dialogue, trial and invent say what happens; client, server and stage make it happen;
// record, oracle and excuses judge it; shrink simplifies a failure. CONTRIBUTING.md has the commands.
package ordinarydays

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
)

func TestMain(m *testing.M) {
	if part, file, isServer := strings.Cut(os.Getenv(serverVariable), " "); isServer {
		log.Fatal(serve(part, file))
	}
	if text, isStranger := os.LookupEnv(strangerVariable); isStranger {
		if err := pester(text); err != nil {
			log.Fatal(err)
		}
		return
	}
	// Each relay of a cable blocks in a system call, and would keep the clients from running.
	runtime.GOMAXPROCS(max(8, runtime.NumCPU()))
	m.Run()
}

// TestOrdinaryDays plays the trials of a few seeds, or as many as begin within STTCP_DURATION. Then it shrinks the
// first failure of each kind.
func TestOrdinaryDays(t *testing.T) {
	count := labtest.Size(labsAtOnce, 2*len(services), 200)
	playSeeds(t, invent, count, max(1, len(services)/count)) // the stride gives a few trials very different services
}

// playSeeds plays a number of trials whose seeds are a stride apart. With STTCP_DURATION, it takes each seed.
func playSeeds(t *testing.T, invent func(seed uint64) trial, count, stride int) {
	labtest.NeedRoot(t)
	t.Parallel()
	first, duration, began := labtest.Seed(t), labtest.Duration(t, 0), time.Now()
	isWanted := func(n uint64) bool { return duration == 0 && n < uint64(count) || time.Since(began) < duration }
	if duration > 0 {
		stride = 1
	}

	sum := &summary{seeds: map[string][]uint64{}}
	var begun atomic.Uint64
	var labs sync.WaitGroup
	for range min(labsAtOnce, allowedParallel()) {
		labs.Go(func() {
			for n := begun.Add(1) - 1; isWanted(n); n = begun.Add(1) - 1 {
				seed := first + n*uint64(stride)
				t.Run(fmt.Sprint(seed), func(t *testing.T) { sum.add(seed, try(t, invent(seed))) })
			}
		})
	}
	labs.Wait()
	t.Log(sum)
	for _, v := range sum.examples {
		shrinkAndPrint(t, v)
	}
}

// allowedParallel returns the flag -parallel. `make test-timing` sets it to 1, so that no other lab delays a trial.
func allowedParallel() int { return flag.Lookup("test.parallel").Value.(flag.Getter).Get().(int) }

// TestKeptTrials plays the trials that have once failed, or the files that match STTCP_TRIAL.
func TestKeptTrials(t *testing.T) {
	labtest.NeedRoot(t)
	t.Parallel()
	files, err := filepath.Glob(cmp.Or(os.Getenv("STTCP_TRIAL"), "testdata/*.trial"))
	if len(files) == 0 {
		t.Fatal("no file has a trial:", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".trial"), func(t *testing.T) {
			t.Parallel()
			kept, err := readTrial(file)
			labtest.Must(t, err)
			if v := try(t, kept); len(v.failures) > 0 {
				shrinkAndPrint(t, v)
			}
		})
	}
}

// verdict is the result of a trial.
type verdict struct {
	trial    trial
	record   *record
	failures []*fault
	excused  []string // the limit, for each of the other faults
}

// verdictOf plays a trial in a subtest, whose end removes the lab.
func verdictOf(t *testing.T, tr trial) verdict {
	v := verdict{trial: tr}
	t.Run("lab", func(t *testing.T) {
		r := play(t, tr)
		v.record = r
		for _, f := range r.faults() {
			switch limit := r.excuseFor(f); {
			case limit != "":
				v.excused = append(v.excused, "limit: "+limit)
			case r.mayBeOverload(f):
				v.excused = append(v.excused, "no verdict: the machine was overloaded")
			default:
				v.failures = append(v.failures, f)
			}
		}
	})
	return v
}

// try plays a trial, and reports the first failures of each kind.
func try(t *testing.T, tr trial) verdict {
	const shownOfKind = 2
	v, seen := verdictOf(t, tr), map[kind]int{}
	if len(v.failures) == 0 {
		return v
	}
	report := fmt.Sprintf("%v\n# the machine's longest hiccup: %.2fs", tr.with(), v.record.hiccup.Seconds())
	if struck := v.record.struck; tr.event.exists() {
		report += fmt.Sprintf("; the event: from %.2fs to %.2fs", struck.from.Seconds(), struck.to.Seconds())
	}
	for _, f := range v.failures {
		if seen[f.kind]++; seen[f.kind] <= shownOfKind {
			report += "\n" + f.String()
		}
	}
	path := filepath.Join(os.TempDir(), "sttcp.failed", strings.ReplaceAll(t.Name(), "/", "_"))
	t.Errorf("%v; the whole trial and the gateway's log are in %s.*\n%s", seen, path, report)
	labtest.Must(t, os.MkdirAll(filepath.Dir(path), 0o700),
		os.WriteFile(path+".trial", []byte(tr.String()), 0o600), os.WriteFile(path+".log", []byte(joinLines("", v.record.log)), 0o600))
	return v
}

// String returns lines for a trial's file: the script, and all else as comments.
func (f *fault) String() string {
	text := fmt.Sprintf("# rule %s: %s", f.kind, f.text)
	if f.pair == nil {
		return text
	}
	return fmt.Sprintf("%s\n%sscript %v", text, joinLines("#   ", f.pair.lines), f.pair.script)
}

func joinLines(prefix string, lines []logLine) string {
	var text strings.Builder
	for _, line := range lines {
		fmt.Fprintf(&text, "%s%s\n", prefix, line)
	}
	return text.String()
}

// suspects returns the scripts that have had a kind of failure, and whether that kind has occurred.
func (v verdict) suspects(k kind) (scripts []script, fails bool) {
	for _, f := range v.failures {
		fails = fails || f.kind == k
		if f.kind == k && f.pair != nil {
			scripts = append(scripts, f.pair.script)
		}
	}
	return scripts, fails
}

// shrinkAndPrint shrinks a trial's first failure for the time in STTCP_SHRINK.
func shrinkAndPrint(t *testing.T, v verdict) {
	limit, err := time.ParseDuration(cmp.Or(os.Getenv("STTCP_SHRINK"), "2m"))
	labtest.Must(t, err)
	if limit == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	k := v.failures[0].kind
	s := shrinker{v.trial, newRandomSource(0), func(tr trial) ([]script, bool) { return verdictOf(t, tr).suspects(k) }}
	suspects, _ := v.suspects(k)
	t.Logf("the simplest trial that has failed; save it in testdata:\n# rule %s\n%v", k, s.shrink(ctx, suspects))
}

// summary counts the failures and excuses of many trials.
type summary struct {
	mu       sync.Mutex
	trials   int
	seeds    map[string][]uint64 // the seed of each occurrence
	examples []verdict           // whose first failures differ in their kinds
}

func (s *summary) add(seed uint64, v verdict) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trials++
	names := slices.Clone(v.excused)
	for _, f := range v.failures {
		names = append(names, "FAILED: rule "+string(f.kind))
	}
	for _, name := range names {
		s.seeds[name] = append(s.seeds[name], seed)
	}
	isAlike := func(other verdict) bool { return other.failures[0].kind == v.failures[0].kind }
	if len(v.failures) > 0 && !slices.ContainsFunc(s.examples, isAlike) {
		s.examples = append(s.examples, v)
	}
}

func (s *summary) String() string {
	const shownSeeds = 8
	text := fmt.Sprintf("summary of %d trials", s.trials)
	for _, name := range slices.Sorted(maps.Keys(s.seeds)) {
		seeds := slices.Compact(slices.Clone(s.seeds[name]))
		text += fmt.Sprintf("\n%5d times in %3d trials  %s  %v", len(s.seeds[name]), len(seeds), name, seeds[:min(len(seeds), shownSeeds)])
	}
	return text
}
