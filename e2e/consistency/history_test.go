package consistency

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"sttcp/e2e/harness/rig/content"
)

// verb is what a request does with a key.
type verb string

const (
	read  verb = "read"  // answers the value, which is empty at first
	write verb = "write" // sets the value; the response is always the same
	swap  verb = "swap"  // sets the value and answers the previous one

	// Only Redis has these verbs. The value of a queue is its items, with spaces between them.
	increment verb = "increment" // adds 1 and answers the sum
	push      verb = "push"      // appends an item to a queue and answers its length
	pop       verb = "pop"       // removes the first item and answers it
	list      verb = "list"      // is read for a queue
)

// request is an operation on one key. No two requests have the same value.
type request struct {
	verb       verb
	key, value string
	takes      time.Duration // a write takes effect only after this time
}

// result is the response to a request. After an error the request is indeterminate: a server may execute it at any
// later time, or never.
type result struct {
	value string
	err   error
}

// register specifies one key of one server.
var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, output any) (legal bool, next any) {
		req, res := input.(request), output.(result)
		response, next := req.apply(state.(string))
		return req.verb == write || res.err != nil || res.value == response, next
	},
}

// apply returns what one server answers if the key has a value, and the key's next value.
func (r request) apply(value string) (response, next string) {
	switch r.verb {
	case read, list:
		return value, value
	case increment:
		n, _ := strconv.Atoi(value) // the empty value is 0
		return strconv.Itoa(n + 1), strconv.Itoa(n + 1)
	case push:
		items := append(strings.Fields(value), r.value)
		return strconv.Itoa(len(items)), strings.Join(items, " ")
	case pop:
		first, rest, _ := strings.Cut(value, " ")
		return first, rest
	}
	return value, r.value
}

// history contains the operations of all clients. Its methods may run concurrently.
type history struct {
	began time.Time

	mu         sync.Mutex
	operations map[string][]porcupine.Operation // by key
	succeeded  int
	failed     int
	garbled    error // the first response that no server can have sent
}

func newHistory() *history {
	return &history{began: time.Now(), operations: map[string][]porcupine.Operation{}}
}

// record calls execute for a client's request, and adds the operation.
func (h *history) record(client int, req request, execute func(request) (string, error)) error {
	called := time.Since(h.began)
	value, err := execute(req)
	op := porcupine.Operation{ClientId: client, Input: req, Call: int64(called), Output: result{value, err}, Return: int64(time.Since(h.began))}
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		h.succeeded++
	} else {
		h.failed++
		op.Return = math.MaxInt64
	}
	if h.garbled == nil && errors.Is(err, content.ErrWrong) {
		h.garbled = err
	}
	h.operations[req.key] = append(h.operations[req.key], op)
	return err
}

// counts returns the numbers of operations with a response and without one.
func (h *history) counts() (succeeded, failed int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.succeeded, h.failed
}

// keys returns the keys of all operations.
func (h *history) keys() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Sorted(maps.Keys(h.operations))
}

// check returns an error unless the operations of each key are linearizable. The clients must have ended.
func (h *history) check() error {
	const shown = 3 // keys in the error
	var bad []string
	for _, key := range h.keys() {
		if verdict := porcupine.CheckOperationsTimeout(register, h.operations[key], time.Minute); verdict != porcupine.Ok {
			bad = append(bad, fmt.Sprintf("key %s (%s):\n%s", key, verdict, describe(h.operations[key])))
		}
	}
	if len(bad) > 0 {
		return errors.Join(h.garbled, fmt.Errorf("%d of %d keys are not linearizable, such as\n%s", len(bad), len(h.operations), strings.Join(bad[:min(shown, len(bad))], "")))
	}
	return h.garbled
}

// describe lists operations in the order of their calls, with the seconds since the history began.
func describe(operations []porcupine.Operation) string {
	var b strings.Builder
	for _, op := range slices.SortedFunc(slices.Values(operations), func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) }) {
		req, res := op.Input.(request), op.Output.(result)
		end := fmt.Sprintf("%q at %.4f", res.value, time.Duration(op.Return).Seconds())
		if res.err != nil {
			end = res.err.Error()
		}
		fmt.Fprintf(&b, "  %.4f client %d: %s %s -> %s\n", time.Duration(op.Call).Seconds(), op.ClientId, req.verb, req.value, end)
	}
	return b.String()
}

// TestHistory checks the checker with operations that follow each other.
func TestHistory(t *testing.T) {
	for steps, legal := range map[string]bool{ // VERB:VALUE:ANSWER; the response ? is a timeout, ! is garbled
		"write:a: write:b: read::b":          true,
		"write:a: write:b: read::a":          false,
		"write:a: read::":                    false,
		"write:a: write:b:? read::a read::b": true,
		"write:a: write:b:? read::b read::a": false,
		"write:a: read::? swap:b:a read::b":  true,
		"write:a: swap:b:b":                  false,
		"increment::1 increment::? read::2":  true,
		"increment::1 increment::1":          false,
		"push:a:1 push:b:2 pop::a list::b":   true,
		"push:a:1 pop::a pop::a":             false,
		"read::!":                            false,
	} {
		h := newHistory()
		for step := range strings.FieldsSeq(steps) {
			part := strings.Split(step, ":")
			failure := map[string]error{"?": errors.New("timeout"), "!": content.ErrWrong}[part[2]]
			_ = h.record(0, request{verb: verb(part[0]), key: "key", value: part[1]}, func(request) (string, error) { return part[2], failure }) // returns failure
		}
		if err := h.check(); (err == nil) != legal {
			t.Errorf("%s: %v, want linearizable: %v", steps, err, legal)
		}
	}
}
