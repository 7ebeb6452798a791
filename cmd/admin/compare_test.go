package admin

import (
	"context"
	"strings"
	"testing"

	"sttcp/proxy/operator/ops"
)

func (*fake) Compare(context.Context, string) (ResponseComparison, error) {
	return ResponseComparison{}, nil
}

func TestCompareRefusesTCP(t *testing.T) {
	s := serve(t, newFake(), Options{Network: "tcp", Address: "127.0.0.1:0", Token: "word"})
	_, err := dial(t, s.Addr().String(), "word").Compare(t.Context(), "web")
	if err == nil || !strings.Contains(err.Error(), "does not work over TCP") {
		t.Errorf("got %v", err)
	}
}

// stuck is a node whose failover waits.
type stuck struct {
	*fake
	began chan struct{}
}

func (s *stuck) FailOver(ctx context.Context, _ uint64) (ops.Failover, error) {
	close(s.began)
	<-ctx.Done()
	return ops.Failover{}, ctx.Err()
}

// A failover that waits must not make the gateway's stop fail.
func TestCloseEndsStuckRequests(t *testing.T) {
	node := &stuck{fake: newFake(), began: make(chan struct{})}
	s := serve(t, node, Options{Network: "unix", Address: t.TempDir() + "/admin.sock"})
	client := dial(t, s.Addr().String(), "")
	failed := make(chan error, 1)
	go func() {
		_, err := client.FailOver(t.Context(), ConnFilter{Client: "10.8.0.10"})
		failed <- err
	}()
	<-node.began
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		t.Error(err)
	}
	if err := <-failed; err == nil || !strings.Contains(err.Error(), errClosing.Error()) {
		t.Errorf("the failover: %v", err)
	}
}
