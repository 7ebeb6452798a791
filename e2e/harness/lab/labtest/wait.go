package labtest

import (
	"context"
	"errors"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
)

// Must ends the test if there is an error.
func Must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// WaitFor ends the test unless a condition becomes true within a minute. If the condition can say what is missing, use T.Until.
func WaitFor(t testing.TB, holds func() bool) {
	t.Helper()
	Must(t, lab.Until(context.Background(), "the condition", func() error {
		if !holds() {
			return errors.New("it is false")
		}
		return nil
	}))
}

// T is a testing.T with a deadline, and with helpers that wait for real programs. Test environments embed it.
type T struct {
	*testing.T
	// Ctx ends when the test has waited for too long. Unlike Context, it is still alive in the test's own clean-up.
	Ctx context.Context
}

// Limit returns a T whose Ctx ends after limit. The limit only guards against hangs, and is no assertion about speed.
func Limit(t *testing.T, limit time.Duration) T {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	t.Cleanup(cancel)
	return T{T: t, Ctx: ctx}
}

// Must ends the test if there is an error.
func (t T) Must(errs ...error) {
	t.Helper()
	Must(t, errs...)
}

// Until calls cond until it returns nil. It ends the test with the last error if Ctx ends first.
func (t T) Until(what string, cond func() error) {
	t.Helper()
	t.Must(lab.Until(t.Ctx, what, cond))
}
