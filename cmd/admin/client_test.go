package admin

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/proxy/servers"
)

func TestClientRoundTrip(t *testing.T) {
	f := newFake()
	c := dial(t, serveUnix(t, f), "")
	ctx := context.Background()
	if got, err := c.Status(ctx); err != nil || !reflect.DeepEqual(got, f.Status()) {
		t.Errorf("status %+v, %v", got, err)
	}
	if got, err := c.Servers(ctx); err != nil || !reflect.DeepEqual(got, f.Servers()) {
		t.Errorf("servers %+v, %v", got, err)
	}
	if got, err := c.Connections(ctx, ConnFilter{}); err != nil || !reflect.DeepEqual(got.Connections, slices.Collect(f.Connections)) {
		t.Errorf("connections %+v, %v", got, err)
	}
	got, err := c.Operate(ctx, OperationRequest{Name: "s2", Op: servers.DrainServer}, nil)
	if err != nil || len(got.Servers) != 1 || got.Servers[0].Name != "s2" || got.Servers[0].State != "drain" {
		t.Errorf("drain s2: %+v, %v", got, err)
	}
	if _, err := c.Operate(ctx, OperationRequest{Name: "web", Op: servers.FreezeService}, nil); err != nil || !f.frozen {
		t.Errorf("freeze: %v, frozen %t", err, f.frozen)
	}
	if n, err := c.Kill(ctx, KillRequest{Server: "web/s2"}); err != nil || n != 1 || !slices.Contains(f.calls, "kill [8]") {
		t.Errorf("kill: %d connections, %v; %q", n, err, f.calls)
	}
	_, err = c.Operate(ctx, OperationRequest{Name: "s1", Op: servers.ReadyServer}, nil)
	if err == nil || err.Error() != errNotReady.Error() {
		t.Errorf("refused operation: %v", err)
	}
}

func TestClientNobodyThere(t *testing.T) {
	for path, want := range map[string]error{
		filepath.Join(t.TempDir(), "none.sock"): fs.ErrNotExist,
		deadSocket(t):                           unix.ECONNREFUSED,
	} {
		_, err := dial(t, path, "").Status(context.Background())
		if !errors.Is(err, want) || !strings.Contains(err.Error(), path) || strings.Contains(err.Error(), "http://") {
			t.Errorf("%s: %v, want %v", path, err, want)
		}
	}
}

func TestClientStopsWithContext(t *testing.T) {
	ln, err := net.Listen("unix", filepath.Join(t.TempDir(), "deaf.sock"))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	ctx, cancel := context.WithCancel(context.Background())
	over, accepted := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(accepted)
		conn, err := ln.Accept() // and sends no response
		cancel()
		<-over
		if err == nil {
			_ = conn.Close()
		}
	}()
	defer func() { close(over); <-accepted }()
	if _, err := dial(t, ln.Addr().String(), "").Status(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Status: %v", err)
	}
}
