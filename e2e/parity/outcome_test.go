package parity

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/rig/content"
)

// tolerance is how much longer a stall may be than with the best alternative.
const tolerance = 2 * time.Second

// errWrong is an error that must never happen: a wrong byte, or a request that one server has executed twice.
var errWrong = content.ErrWrong

// errStall is a pause that was too long. It is the only result that a busy machine can cause by chance.
var errStall = errors.New("a stall")

// outcome is the result of one or more clients.
type outcome struct {
	served   int           // requests and parts of streams
	failures int           // resets, refusals, responses that never came
	first    error         // the first failure
	wrong    error         // the first errWrong
	stall    time.Duration // the longest time without being served
	promised bool          // the README promises that these clients see no failure
}

// add returns the combined result.
func (o outcome) add(other outcome) outcome {
	if o.first == nil {
		o.first = other.first
	}
	if o.wrong == nil {
		o.wrong = other.wrong
	}
	o.promised = o.promised || other.promised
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

// worse returns an error if the gateway's clients were served worse than the README promises, or worse than those
// of the best alternative. TCP may retransmit as long after an outage as the outage lasted (RFC 6298, 5.5). So if
// even the best alternative stalled during the whole outage, a stall of twice its length is accepted.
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
	case gateway.promised && gateway.failures > 0:
		return fmt.Errorf("%d failures of clients that must survive this, the first: %w", gateway.failures, gateway.first)
	case gateway.served == 0:
		return errors.New("nobody was served")
	case gateway.failures > best.failures:
		return fmt.Errorf("%d failures instead of %d, the first: %w", gateway.failures, best.failures, gateway.first)
	case gateway.stall > stall+tolerance:
		return fmt.Errorf("%w of %.1f s instead of %.1f s", errStall, gateway.stall.Seconds(), best.stall.Seconds())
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
		{"as many failures", bad, []outcome{bad}, 0, false},
		{"one more failure", outcome{served: 9, failures: 21}, []outcome{{served: 9, failures: 20}}, 0, true},
		{"fewer failures, but none was promised", outcome{served: 9, failures: 1, promised: true}, []outcome{{served: 9, failures: 20}}, 0, true},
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

// Most runs do not judge stalls, so a stall must never hide a failure.
func TestFailureIsNoStall(t *testing.T) {
	good := outcome{served: 9}
	for name, o := range map[string]outcome{
		"a reset":      {served: 9, failures: 1, first: unix.ECONNRESET},
		"a hang":       {served: 9, failures: 1, first: os.ErrDeadlineExceeded, stall: time.Minute},
		"a wrong byte": {served: 9, failures: 1, wrong: errWrong, stall: time.Minute},
		"no response":  {stall: time.Minute},
	} {
		if err := worse(0, o, good); err == nil || errors.Is(err, errStall) {
			t.Errorf("%s counts as: %v", name, err)
		}
	}
}
