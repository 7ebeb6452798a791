package parity

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// TestProxyHeader checks that nginx and HAProxy get the client's address from the PROXY header, and that the
// health checks send this header too.
func TestProxyHeader(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"nginx", "haproxy"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("find %s: %v (packages nginx-light, haproxy)", program, err)
		}
	}
	started := func(context.Context, *fixture, string) error { return nil }
	const check = `health: {send: "GET / HTTP/1.0\r\n\r\n", expect: " 200 ", timeout: 5s}` // a busy server is not down
	p := newFixture(t, []service{
		{name: "nginx-v1", port: 8001, start: startScript("proxy.sh"), keys: "proxy_protocol: v1\n" + check},
		{name: "nginx-v2", port: 8002, start: started, keys: "proxy_protocol: v2\n" + check},
		{name: "haproxy-v1", port: 8003, start: started, keys: "proxy_protocol: v1\n" + check},
		{name: "haproxy-v2", port: 8004, start: started, keys: "proxy_protocol: v2\n" + check},
	})
	ctx := t.Context()
	var clients []*rig.Conn
	for _, s := range p.services {
		c, err := p.dial(ctx, lab.VIP4, s.port)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
		clients = append(clients, c)
	}
	ask := func() {
		t.Helper()
		for i, c := range clients {
			want := fmt.Sprintf("%v %v", c.LocalAddr(), c.RemoteAddr())
			r, err := c.Get("/")
			if err != nil {
				t.Fatalf("%s: %v", p.services[i].name, err)
			}
			if body, err := io.ReadAll(r.Body); err != nil || string(body) != want {
				t.Errorf("%s answers %q, %v, want %q", p.services[i].name, body, err, want)
			}
		}
	}
	wait := func(state string) {
		t.Helper()
		if err := p.Gateway.WaitStates(ctx, strings.TrimSuffix(strings.Repeat("s1 "+state+", s2 up, ", len(clients)), ", ")); err != nil {
			t.Fatal(err)
		}
	}
	ask()
	if err := p.Lab.Host("s1").KillAll(); err != nil {
		t.Fatal(err)
	}
	ask()
	wait("down")
	if err := p.serve(ctx, p.Lab.Host("s1")); err != nil {
		t.Fatal(err)
	}
	wait("up")
}
