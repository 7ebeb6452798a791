package control

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"sttcp/e2e/rig/content"
)

// tolerance is how much longer a stall may be than with the best alternative.
const tolerance = 2 * time.Second

// errWrong is an error that must never happen: a wrong byte, or a request that one server has executed twice.
var errWrong = content.ErrWrong

// outcome is the result of one or more clients.
type outcome struct {
	served   int           // requests and parts of streams
	failures int           // resets, refusals, answers that never came
	first    error         // the first failure
	wrong    error         // the first errWrong
	stall    time.Duration // the longest time without being served
}

// add returns the combined result.
func (o outcome) add(other outcome) outcome {
	if o.first == nil {
		o.first = other.first
	}
	if o.wrong == nil {
		o.wrong = other.wrong
	}
	o.served, o.failures, o.stall = o.served+other.served, o.failures+other.failures, max(o.stall, other.stall)
	return o
}

func (o outcome) String() string {
	s := fmt.Sprintf("%5d served, longest stall %4.1f s", o.served, o.stall.Seconds())
	if o.failures > 0 {
		s += fmt.Sprintf(", %d failures, the first: %v", o.failures, o.first)
	}
	return s
}

// better reports whether there are fewer failures, or as many and a shorter stall.
func (o outcome) better(than outcome) bool {
	if o.failures != than.failures {
		return o.failures < than.failures
	}
	return o.stall < than.stall
}

// worse returns an error if the gateway's clients were served worse than those of the best alternative. TCP
// may retransmit as long after an outage as the outage lasted (RFC 6298, 5.5). So if even the best
// alternative stalled during the whole outage, a stall of twice its length is accepted.
func worse(outage time.Duration, gateway outcome, others ...outcome) error {
	best := others[0]
	for _, r := range others[1:] {
		if r.better(best) {
			best = r
		}
	}
	stall := best.stall
	if outage > 0 && stall >= outage-outage/100 { // a stall does not include the time between two requests
		stall = max(stall, 2*outage)
	}
	switch {
	case gateway.wrong != nil:
		return gateway.wrong
	case gateway.served == 0:
		return errors.New("nobody was served")
	case gateway.failures > best.failures+best.failures/10: // tolerate random differences of a tenth
		return fmt.Errorf("%d failures instead of %d, the first: %w", gateway.failures, best.failures, gateway.first)
	case gateway.stall > stall+tolerance:
		return fmt.Errorf("a stall of %.1f s instead of %.1f s", gateway.stall.Seconds(), best.stall.Seconds())
	}
	return nil
}

func TestWorse(t *testing.T) {
	lost := errors.New("reset")
	good := outcome{served: 9, stall: time.Second}
	slow := outcome{served: 9, stall: 9 * time.Second}
	bad := outcome{served: 9, failures: 1, first: lost, stall: time.Second}
	for _, c := range []struct {
		name    string
		gateway outcome
		others  []outcome
		outage  time.Duration
		worse   bool
	}{
		{"alike", good, []outcome{good, good}, 0, false},
		{"as good as the better one", good, []outcome{bad, good}, 0, false},
		{"no better than the worse one", bad, []outcome{bad, good}, 0, true},
		{"a failure weighs more than a stall", bad, []outcome{bad, slow}, 0, true},
		{"as many failures, nearly", outcome{served: 9, failures: 22}, []outcome{{served: 9, failures: 20}}, 0, false},
		{"slower", slow, []outcome{good}, 0, true},
		{"not much slower", outcome{served: 9, stall: 2 * time.Second}, []outcome{good}, 0, false},
		{"nobody served", outcome{}, []outcome{bad}, 0, true},
		{"a later retransmission", outcome{served: 9, stall: 11 * time.Second}, []outcome{slow}, 6 * time.Second, false},
		{"slower although another one had other means", slow, []outcome{good}, 6 * time.Second, true},
		{"a wrong byte", outcome{served: 9, failures: 1, wrong: errWrong}, []outcome{bad}, 0, true},
	} {
		if err := worse(c.outage, c.gateway, c.others...); (err != nil) != c.worse {
			t.Errorf("%s: worse: %v, want an error: %v", c.name, err, c.worse)
		}
	}
}
