//go:build cgo

package model

import (
	"fmt"
	"os"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// full reports whether STTCP_FULL requests long runs.
func full() bool { return os.Getenv("STTCP_FULL") != "" }

// TestDirect checks the simulation itself: direct connections without faults succeed.
func TestDirect(t *testing.T) {
	for seed := range uint64(2000) {
		s := newSchedule(seed)
		s.faults, s.away, s.loss = [2]fault{}, [3]span{}, 0
		for l := range 2 {
			w := newWorld(s, l)
			w.run()
			if c := w.client; w.failure != nil || c.ended == 0 || c.trouble != "" {
				t.Fatalf("seed %d, s%d: ended %d %s %v\n%+v", seed, l, c.ended, c.trouble, w.failure, s)
			}
		}
	}
}

// TestPlane runs random schedules for a million steps, or a hundred million with STTCP_FULL=1. STTCP_SEED=N
// runs only one schedule and prints its packets.
func TestPlane(t *testing.T) {
	if text := os.Getenv("STTCP_SEED"); text != "" {
		seed, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatalf("STTCP_SEED: %v", err)
		}
		if _, err := play(seed, t.Logf); err != nil {
			t.Fatal(err)
		}
		return
	}
	limit, workers := int64(1_000_000), 1
	if full() {
		limit, workers = 100_000_000, runtime.GOMAXPROCS(0)
	}
	start := time.Now()
	schedules, steps, err := search(0, limit, workers)
	t.Logf("%d schedules, %d steps, %.0f a second", schedules, steps, float64(steps)/time.Since(start).Seconds())
	if err != nil {
		t.Fatal(err)
	}
}

// TestFound repeats schedules that once failed. Each of them led to a change of a rule.
func TestFound(t *testing.T) {
	for _, seed := range []uint64{
		637742, 159830, 127570, 392631, 103525, 436515, 82807, 284763, 213091, 964603, // one gateway
		647354, 668108, 669921, 696468, 2102070, 2262292, 2370331,
		2006132, 2077304, 2211819, // stateful
		275897, 441547, 154103, 106351, 218138, 541947, 81589, 87905, 213803, // a takeover
		61468, 773140, 906656, 908724,
		4013680, 4043296, 6134680, 6135633, 6144377, 6284078, 6299800, 7003390, 7039361, 8101806, 12012937, 12050223, 12325871,
		20271130, 20439153, 20441014, 20451816, 20684621, 20784717, 40208095,
		60107984, 61317041, 62286648, 63028374, 64115496, 64290252, 64306959, 65082851, 65292371, 65373694,
		66045393, 66149142, 66176250, 66574721, 66612136, 70123844,
		81054719, 81141676, 90064831,
		72031068, 72214408, 72424521, 72583315, 67889433, 80561194, 81321857, 81603427,
		90496276, 90452256, 90568414, 81410740, 120059176,
		121435625, 121824075, 121926459, 121959024, 122504340, 122511119, 122549190, 123028701, 123366594, 124570488, 124823607, 125888802, 126183139, 127107380, 127978577, 128177517, 127510884, 130147955,
		3339, 152234, 1248864, 22721, // a backup that cannot continue
	} {
		if _, err := play(seed, nil); err != nil {
			t.Errorf("STTCP_SEED=%d: %v", seed, err)
		}
	}
}

// TestMistakes omits one rule at a time, and expects that a check fails.
func TestMistakes(t *testing.T) {
	source, err := os.ReadFile("../../proxy/bpf/decide.h")
	if err != nil {
		t.Fatal(err)
	}
	_, list, _ := strings.Cut(string(source), "NO_MISTAKE,")
	list, _, _ = strings.Cut(list, "MISTAKES,")
	rules := regexp.MustCompile(`(?m)^\s*([A-Z_]+),`).FindAllStringSubmatch(list, -1)
	if len(rules) < 20 {
		t.Fatalf("%d mistakes in decide.h", len(rules))
	}
	rare := map[string]int64{"SILENCE_COUNTS": 20_000, "HOLES_STAY": 74_000, "SHORT_ANSWER_HANGS": 152_000, "KEEP_ALIVES_FAIL": 18_000} // the first schedules do not show these mistakes; skip them
	defer leaveOut(0)
	for i, rule := range rules {
		name := rule[1]
		leaveOut(i + 1)
		schedules, steps, err := search(rare[name], 5_000_000, 1)
		if err == nil {
			t.Errorf("%s: not found in %d steps", name, steps)
			continue
		}
		t.Logf("%-20s found in schedule %d after %d steps: %v", name, schedules, steps, err)
	}
}

// search runs schedules after a given one, until one fails or the steps are used up.
func search(after, limit int64, workers int) (schedules, steps int64, failure error) {
	var seed, done atomic.Int64
	seed.Store(after)
	var once sync.Once
	var all sync.WaitGroup
	reported := time.Now()
	for worker := range workers {
		all.Go(func() {
			for done.Load() < limit {
				n := seed.Add(1)
				ran, err := play(uint64(n), nil)
				done.Add(int64(ran))
				if err != nil {
					once.Do(func() { failure = fmt.Errorf("STTCP_SEED=%d: %w", n, err) })
					done.Add(limit)
					return
				}
				if worker == 0 && time.Since(reported) > time.Minute {
					reported = time.Now()
					fmt.Printf("%d schedules, %d steps\n", n, done.Load())
				}
			}
		})
	}
	all.Wait()
	steps = done.Load()
	if failure != nil {
		steps -= limit
	}
	return seed.Load() - after, steps, failure
}
