package tee

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
)

// TestRandomSchedules runs programs that answer each input, on servers that lag, differ in one byte, and fail at any moment.
// The client must get exactly one server's output, or an error. If the servers are equal, it must get the output.
func TestRandomSchedules(t *testing.T) {
	random, count := labtest.Rand(t), labtest.Size(3000, 10_000, 300_000)
	outcomes := map[string]int{}
	for i := range count {
		s := newSchedule(random)
		s.run()
		if err := s.check(); err != nil {
			t.Fatalf("schedule %d (s%d %s, differ: %v): %v\n%v", i, s.victim+1, s.fault, s.differ, err, s.fixture)
		}
		outcomes[fmt.Sprint(results[s.Result()], " from s", s.Primary()+1)]++
	}
	t.Log(outcomes)
	for _, want := range []string{"complete from s1", "complete from s2", "outputs differ from s1"} {
		if outcomes[want] == 0 {
			t.Errorf("no schedule has ended %s", want)
		}
	}
}

type schedule struct {
	*fixture
	random  *rand.Rand
	outputs [Legs][Streams][]byte
	sent    [Legs][Streams]int
	typed   []byte
	seen    [][Streams]int // for each typed byte, how much output the client had received
	differ  bool
	victim  int
	fault   string
	stopped [Legs]bool

	hungUpEarly bool // a working backup has lost its terminal during the session
}

// maxSteps lets more than twice TimeoutFactor times lag.limit pass, for which a client can wait for a backup that hangs.
const maxSteps = 60_000

// pauseSteps is the length of a pause: about three times lag.limit.
const pauseSteps = 5000

// inputs is the number of bytes that the client sends. Each one lets a program send its share of the output.
const inputs = 4

func newSchedule(random *rand.Rand) *schedule {
	faults := []string{"lost", "killed", "silent", "hangs", "pauses", "nothing"}
	s := &schedule{fixture: newFixture(), random: random, differ: random.IntN(2) == 0, victim: random.IntN(3) / 2,
		fault: faults[random.IntN(len(faults))]}
	for stream := range Streams {
		output := make([]byte, 1+random.IntN(40))
		for i := range output {
			output[i] = byte('a' + random.IntN(26))
		}
		s.outputs[0][stream], s.outputs[1][stream] = output, slices.Clone(output)
	}
	if s.differ { // the last byte shows which server has sent the end
		output := s.outputs[1][random.IntN(int(Streams))]
		output[random.IntN(len(output))], output[len(output)-1] = '!', '!'
	}
	switch random.IntN(3) {
	case 0:
		s.hasTurns = !s.differ && random.IntN(2) == 0 // with equal outputs it is exact too
		s.SetTerminal()
	case 1:
		s.SetTransfer()
	}
	s.holdsEOF = random.IntN(4) != 0
	return s
}

func (s *schedule) run() {
	faultAt := s.random.IntN(300)
	for step := 0; step < maxSteps && !s.Done(); step++ {
		if step == faultAt {
			s.strike()
		}
		if step == faultAt+pauseSteps && s.fault == "pauses" {
			s.stopped[s.victim] = false
		}
		leg, stream := s.random.IntN(Legs), Stream(s.random.IntN(int(Streams)))
		switch s.random.IntN(8) {
		case 0:
			if len(s.typed) < inputs {
				s.seen = append(s.seen, [Streams]int{len(s.got[Stdout]), len(s.got[Stderr])})
				s.typed = append(s.typed, byte('0'+len(s.typed)))
				s.input(Data, string(s.typed[len(s.typed)-1:]), 1)
			}
		case 1:
			s.send(leg, Data)
		case 2, 3:
			s.produce(leg, stream)
		case 4:
			s.clock = s.clock.Add(lagLimit / 200)
		default:
			s.read(leg, stream)
		}
		s.Advance(s.clock)
		cutsWorkingBackup := s.IsCut(1) && !s.stopped[1]
		if s.terminal && s.Result() == Open && cutsWorkingBackup {
			s.hungUpEarly = true
		}
	}
}

func (s *schedule) strike() {
	switch s.fault {
	case "lost", "killed":
		if !s.ended[s.victim] {
			s.end(s.victim, ends[s.fault])
		}
	case "silent":
		s.stopped[s.victim] = true
		s.SetSilent(s.victim, true)
	case "hangs", "pauses":
		s.stopped[s.victim] = true
	}
}

// produce lets a server send some of the output that its input allows, or exit after all of it.
func (s *schedule) produce(leg int, stream Stream) {
	if s.ended[leg] || s.stopped[leg] {
		return
	}
	output, from := s.outputs[leg][stream], s.sent[leg][stream]
	to := min(from+1+s.random.IntN(8), len(output)*len(s.fed[leg])/inputs)
	if to > from {
		s.unread[leg][stream] = append(s.unread[leg][stream], OutputChunk{Data: output[from:to]})
		s.sent[leg][stream] = to
	} else if s.sent[leg] == [Streams]int{len(s.outputs[leg][Stdout]), len(s.outputs[leg][Stderr])} {
		s.end(leg, Succeeded)
	}
}

// hasSentAllSeenBefore reports whether the servers' outputs are equal in all that the client had received before its nth input.
func (s *schedule) hasSentAllSeenBefore(n int) bool {
	for stream := range Streams {
		if n > 0 && !bytes.HasPrefix(s.outputs[1][stream], s.outputs[0][stream][:s.seen[n-1][stream]]) {
			return false
		}
	}
	return true
}

func (s *schedule) check() error {
	if s.hungUpEarly {
		return fmt.Errorf("s2 has lost its terminal before the session's end")
	}
	primary := s.Primary()
	isSuccess := s.Result() == Complete && s.EndOf(primary) == Succeeded
	for stream, got := range s.got {
		want := s.outputs[primary][stream]
		if !bytes.HasPrefix(want, got) || isSuccess && len(got) < len(want) {
			return fmt.Errorf("WRONG output; the primary's is %q", want)
		}
	}
	for leg, fed := range s.fed {
		if s.comparison == asDialogue && leg == 1 && primary == 0 && !s.hasSentAllSeenBefore(len(fed)) {
			return fmt.Errorf("s2 has got input after a difference")
		}
		// A backup leaves a dialogue that it cannot follow. Only a terminal does not wait for the end of a pause.
		isTooSlow := s.terminal && s.fault == "pauses" && s.victim == 1
		mayLeave := s.comparison == asDialogue && leg == 1 && (s.differ || isTooSlow)
		isBackupWithoutFault := leg == 1 && (s.victim == 0 || s.fault == "nothing")
		mayLackFile := !s.terminal && len(fed) < inputs
		if isBackupWithoutFault && isSuccess && mayLackFile && !s.MayHoldPartialFile(leg) {
			return fmt.Errorf("s2 lacks input, and does not become stale")
		}
		isHealthy := !mayLeave && (leg != s.victim || s.fault == "nothing" || s.fault == "pauses")
		if isHealthy && isSuccess && s.IsCut(leg) {
			return fmt.Errorf("s%d is healthy, but its program was cut", leg+1)
		}
		isUnfinished := s.Done() && s.EndOf(leg) != Succeeded
		if !isHealthy && isSuccess && isUnfinished && s.Drift(leg) == NoDrift {
			return fmt.Errorf("s%d has not finished, and nobody is told", leg+1)
		}
		if !bytes.HasPrefix(s.typed, fed) || isHealthy && isSuccess && len(fed) < inputs {
			return fmt.Errorf("s%d has got wrong input", leg+1)
		}
	}
	primaryStops := s.victim == 0 && s.stopped[0]
	// The client waits for a program that hangs on a server that answers, as it would directly.
	mayWait := primaryStops && (s.differ || s.fault == "hangs")
	mayFail := s.victim == 0 && s.differ && s.EndOf(0) != Succeeded
	switch {
	case s.Result() == Open && !mayWait:
		return fmt.Errorf("hang after %v", s.clock.Sub(time.Unix(1e9, 0)))
	case s.Result() != Open && !isSuccess && !mayFail:
		return fmt.Errorf("needless error")
	}
	return nil
}
