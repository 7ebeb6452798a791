package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
)

// cleanupStack is a stack of clean-up steps. A failed start and a clean stop both run it.
type cleanupStack []func(context.Context) error

// add adds a step. `what` describes it in its errors.
func (s *cleanupStack) add(what string, do func(context.Context) error) {
	*s = append(*s, func(ctx context.Context) error {
		if err := do(ctx); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		return nil
	})
}

// addCloser adds a step that closes a part.
func (s *cleanupStack) addCloser(what string, part io.Closer) {
	s.add(what, func(context.Context) error { return part.Close() })
}

// addStop adds a step that cannot fail.
func (s *cleanupStack) addStop(stop func()) {
	*s = append(*s, func(context.Context) error {
		stop()
		return nil
	})
}

// undo runs all steps in reverse order, even after errors. ctx limits how long connections may take to drain; other steps ignore it. A
// second call does nothing.
func (s *cleanupStack) undo(ctx context.Context) error {
	var errs []error
	for _, do := range slices.Backward(*s) {
		errs = append(errs, do(ctx))
	}
	*s = nil
	return errors.Join(errs...)
}
