package link

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"
)

// slowResponder answers a request after the duration that it names, and reports the end of its call as a line of the log.
type slowResponder struct{ *node }

func (n *node) Accept(string) (Responder, error) { return slowResponder{n}, nil }

func (s slowResponder) Close() { pass(s.node, s.lines, "closed") }

func (slowResponder) Respond(ctx context.Context, request []byte, progress func([]byte)) ([]byte, error) {
	takes, err := time.ParseDuration(string(request))
	progress([]byte("begun"))
	select {
	case <-time.After(takes):
	case <-ctx.Done():
	}
	return request, err
}

func TestCallOutlastsTheTimeout(t *testing.T) {
	t.Parallel()
	caller, callee := start(t, "g1", secret, 2*time.Second), start(t, "g2", secret, 2*time.Second)
	ctx, hangUp := context.WithCancel(t.Context())
	defer hangUp()
	call, err := caller.Call(ctx, "g2", callee.address)
	if err != nil {
		t.Fatal(err)
	}
	if response, err := call.Ask([]byte("3s"), func([]byte) {}); string(response) != "3s" {
		t.Errorf("got %q, %v", response, err)
	}
	if _, err := call.Ask([]byte("1h"), func([]byte) { hangUp() }); !errors.Is(err, context.Canceled) {
		t.Errorf("after the caller has hung up: %v", err)
	}
	next(t, callee.lines)
}

func TestCallToSilentNode(t *testing.T) {
	t.Parallel()
	caller := start(t, "g1", secret, time.Second)
	stopped, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer stopped.Close()
	if _, err := caller.Call(t.Context(), "g2", stopped.Addr().String()); !errors.Is(err, errNoReply) {
		t.Errorf("before the call: %v", err)
	}
	call, err := caller.Call(t.Context(), "g2", start(t, "g2", secret, time.Hour).address) // its first sign of life comes too late
	if err == nil {
		_, err = call.Ask([]byte("1h"), func([]byte) {})
	}
	if !errors.Is(err, errNoReply) {
		t.Errorf("during a request: %v", err)
	}
}

func TestCallOfStranger(t *testing.T) {
	callee := start(t, "g2", secret, timeout)
	if _, err := start(t, "g1", otherSecret, timeout).Call(t.Context(), "g2", callee.address); err == nil {
		t.Error("a node with another secret can call")
	}
	_, err := start(t, "outsider", secret, timeout).Call(t.Context(), "g2", callee.address)
	if err == nil || !strings.Contains(err.Error(), "not admitted") {
		t.Errorf("a node that is no voter gets %v", err)
	}
}
