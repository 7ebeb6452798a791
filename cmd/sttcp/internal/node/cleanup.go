package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
)

// cleanup is a stack of clean-up steps. A failed start and a clean stop both run it.
type cleanup []func(context.Context) error

// add adds a step. `what` describes it in its errors.
func (u *cleanup) add(what string, do func(context.Context) error) {
	*u = append(*u, func(ctx context.Context) error {
		if err := do(ctx); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		return nil
	})
}

// addCloser adds a step that closes a part.
func (u *cleanup) addCloser(what string, part io.Closer) {
	u.add(what, func(context.Context) error { return part.Close() })
}

// addStop adds a step that cannot fail.
func (u *cleanup) addStop(stop func()) {
	*u = append(*u, func(context.Context) error {
		stop()
		return nil
	})
}

// undo runs all steps in reverse order, even after errors. ctx limits the time that connections get
// to end; other steps ignore it. A second call does nothing.
func (u *cleanup) undo(ctx context.Context) error {
	var errs []error
	for _, do := range slices.Backward(*u) {
		errs = append(errs, do(ctx))
	}
	*u = nil
	return errors.Join(errs...)
}
