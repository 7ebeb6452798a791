package admin

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"sttcp/proxy/operator/ops"
	"sttcp/proxy/servers"
)

// waiting is a node whose operations report their timeout as progress, and then wait until their context ends.
type waiting struct {
	*fake
	ended chan struct{}
}

func (w waiting) Run(ctx context.Context, o ops.Operation) (ops.Outcome, error) {
	defer close(w.ended)
	o.Progress(ops.Progress{Waiting: o.Timeout.String()})
	<-ctx.Done()
	return ops.Outcome{Unfinished: true}, context.Cause(ctx)
}

var longDrain = OperationRequest{Name: "s1", Op: servers.DrainServer, TimeoutMS: time.Hour.Milliseconds()}

// TestOperationStopsWaitingWithItsClient also shows that progress arrives while the operation runs.
func TestOperationStopsWaitingWithItsClient(t *testing.T) {
	node := waiting{newFake(), make(chan struct{})}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	got := ""
	_, err := dial(t, serveUnix(t, node), "").Operate(ctx, longDrain, func(p ops.Progress) { got = p.Waiting; cancel() })
	if err == nil || got != "1h0m0s" {
		t.Errorf("progress %q, error %v", got, err)
	}
	<-node.ended
}

// TestOperationDoesNotDelayClose checks that a waiting operation ends with a response when the node reloads.
func TestOperationDoesNotDelayClose(t *testing.T) {
	path := filepath.Join(t.TempDir(), "admin.sock")
	s := serve(t, waiting{newFake(), make(chan struct{})}, Options{Network: "unix", Address: path})
	done, err := dial(t, path, "").Operate(t.Context(), longDrain, func(ops.Progress) {
		if err := s.Close(t.Context()); err != nil {
			t.Error(err)
		}
	})
	if err == nil || err.Error() != errClosing.Error() || !done.Unfinished || len(done.Servers) != 1 {
		t.Errorf("%+v, %v", done, err)
	}
}
