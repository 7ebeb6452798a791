package admin

import (
	"context"
	"strings"
	"testing"

	"sttcp/proxy/capture"
	"sttcp/proxy/ops"
)

// idleCapture has one record, and then waits for its end.
type idleCapture struct{ hasSent bool }

func (f *fake) Compare(CompareRequest) (Capture, error) {
	return &idleCapture{}, nil
}

func (c *idleCapture) Settings() any { return "settings" }
func (c *idleCapture) Close() error  { return nil }

func (c *idleCapture) Next(ctx context.Context) ([]capture.Record, error) {
	if !c.hasSent {
		c.hasSent = true
		return []capture.Record{{Kind: capture.Data, Data: []byte("\x00\xff")}}, nil
	}
	<-ctx.Done()
	return nil, context.Cause(ctx)
}

func TestCompareRefusesTCP(t *testing.T) {
	s := serve(t, newFake(), Options{Network: "tcp", Address: "127.0.0.1:0", Token: "word"})
	_, err := dial(t, s.Addr().String(), "word").Compare(t.Context(), CompareRequest{Service: "web"}, new(string))
	if err == nil || !strings.Contains(err.Error(), "does not work over TCP") {
		t.Errorf("got %v", err)
	}
}

func TestComparisonsAreFewAndEndWithTheServer(t *testing.T) {
	s := serve(t, newFake(), Options{Network: "unix", Address: t.TempDir() + "/admin.sock"})
	client := dial(t, s.Addr().String(), "")
	var running []*Comparison
	for range maxComparisons {
		var settings string
		c, err := client.Compare(t.Context(), CompareRequest{Service: "web"}, &settings)
		if err != nil || settings != "settings" {
			t.Fatalf("got %q, %v", settings, err)
		}
		defer c.Close()
		if records, err := c.Next(); err != nil || len(records) != 1 || string(records[0].Data) != "\x00\xff" {
			t.Fatalf("got %v, %v", records, err)
		}
		running = append(running, c)
	}
	_, err := client.Compare(t.Context(), CompareRequest{}, new(string))
	if err == nil || !strings.Contains(err.Error(), "are running") {
		t.Fatalf("one more: %v", err)
	}
	if err := s.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, c := range running {
		if _, err := c.Next(); err == nil || err.Error() != errClosing.Error() {
			t.Errorf("after Close: %v", err)
		}
	}
}

// stuck is a node whose capture has more than a socket can hold, and whose failover waits.
type stuck struct {
	*fake
	idleCapture
	began chan struct{}
}

func (s *stuck) Compare(CompareRequest) (Capture, error) { return s, nil }

func (s *stuck) Next(context.Context) ([]capture.Record, error) {
	return []capture.Record{{Kind: capture.Data, Data: make([]byte, 4<<20)}}, nil
}

func (s *stuck) FailOver(ctx context.Context, _ uint64) (ops.Failover, error) {
	close(s.began)
	<-ctx.Done()
	return ops.Failover{}, ctx.Err()
}

// Neither `sttcp compare | less` nor a failover that waits may make the gateway's stop fail.
func TestCloseEndsStuckRequests(t *testing.T) {
	node := &stuck{fake: newFake(), began: make(chan struct{})}
	s := serve(t, node, Options{Network: "unix", Address: t.TempDir() + "/admin.sock"})
	client := dial(t, s.Addr().String(), "")
	unread, err := client.Compare(t.Context(), CompareRequest{Service: "web"}, new(string))
	if err != nil {
		t.Fatal(err)
	}
	defer unread.Close()
	failed := make(chan error, 1)
	go func() {
		_, err := client.FailOver(t.Context(), ConnFilter{Client: "10.8.0.10"})
		failed <- err
	}()
	<-node.began
	ctx, cancel := context.WithTimeout(t.Context(), readerTimeout/2)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		t.Error(err)
	}
	if err := <-failed; err == nil || !strings.Contains(err.Error(), errClosing.Error()) {
		t.Errorf("the failover: %v", err)
	}
}
