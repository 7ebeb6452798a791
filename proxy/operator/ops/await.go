package ops

import (
	"context"
	"fmt"
	"time"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/support/wait"
	"sttcp/proxy/types/catalog"
)

// In the functions in this file, `what` describes the awaited condition and begins with "until". On timeout, their errors wrap ErrTimeout.

const (
	stepTimeout   = 20 * time.Second // is the timeout for waiting on the gateway itself, e.g. for a decision
	progressEvery = time.Second      // the minimum time between two progress reports
)

// awaitStep waits until done returns true, for at most stepTimeout.
func awaitStep(ctx context.Context, what string, done func() bool) error {
	return awaitBy(ctx, time.Now().Add(stepTimeout), what, done)
}

// await waits until done returns true, at most until the operation's deadline. It tells the operator if it has to wait.
func (o *runningOperation) await(ctx context.Context, what string, done func() bool) error {
	if done() {
		return nil
	}
	o.report(Progress{Waiting: what})
	return awaitBy(ctx, o.deadline, what, done)
}

func awaitBy(ctx context.Context, deadline time.Time, what string, done func() bool) error {
	ctx, cancel := context.WithDeadlineCause(ctx, deadline, ErrTimeout)
	defer cancel()
	if err := wait.Poll(ctx, done); err != nil {
		return fmt.Errorf("wait %s: %w", what, err)
	}
	return nil
}

// awaitNone waits until no connection of the given services is pending, at most until the operation's deadline, and reports the progress.
// It returns the pending connections.
func (o *runningOperation) awaitNone(ctx context.Context, what string, pending gatewayStep, of ...*catalog.Service) (inventory.ConnSummary, error) {
	ctx, cancel := context.WithDeadlineCause(ctx, o.deadline, ErrTimeout)
	defer cancel()
	var reportedAt time.Time
	for reported, hasNamedStreams := 0, false; ; {
		began := time.Now()
		found, err := o.gather(ctx, pending, of...)
		rest := found.Rest
		switch {
		case err != nil:
			return rest, fmt.Errorf("wait %s: %w", what, err)
		case o.isStandby(): // its connections are no longer listed here
			return rest, fmt.Errorf("wait %s: this gateway has become a standby: %s", what, o.group.WhereActive())
		case rest.Count() == 0:
			return rest, nil
		case rest.Count() == found.Streams && !hasNamedStreams:
			reported, hasNamedStreams = rest.Count(), true
			o.report(Progress{Waiting: describeStreams(reported)})
		case rest.Count() != reported && time.Since(reportedAt) >= progressEvery:
			reported = rest.Count()
			reportedAt = time.Now()
			o.report(Progress{Waiting: fmt.Sprintf("%s: %d to go", what, reported)})
		}
		if !inventory.Pause(ctx, began) {
			return rest, fmt.Errorf("wait %s: %w", what, context.Cause(ctx))
		}
	}
}
