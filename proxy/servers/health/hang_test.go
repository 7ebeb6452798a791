package health

import (
	"context"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// hangFixture is a service whose first server's program is stopped until the test closes resume.
type hangFixture struct {
	service   *catalog.Service
	resume    chan struct{}
	diagnoses chan servers.HealthChanged // of the first server
}

func newHangFixture(t *testing.T) *hangFixture {
	f := &hangFixture{resume: make(chan struct{}), diagnoses: make(chan servers.HealthChanged, 1000)}
	cfg := &configs.Service{Legs: 2, Lag: configs.LagLimits{Limit: time.Second}, Ports: []configs.PortRange{{First: 80, Last: 80}}}
	cfg.Health = configs.Health{Watch: true, Interval: 200 * ms, Timeout: time.Minute, Rise: 2, Fall: 2}
	f.service = &catalog.Service{Config: cfg}
	stopped := func(net.Conn) {
		select {
		case <-f.resume:
		case <-t.Context().Done():
		}
	}
	for id, handle := range []func(net.Conn){stopped, nil} {
		addr, _ := serve(t, "127.0.0.1:0", handle)
		server := configs.Server{Address: addr.Addr(), Port: addr.Port(), Check: true}
		f.service.Servers = append(f.service.Servers, catalog.Server{Server: server, ID: uint16(id), Novelty: catalog.Kept})
	}
	return f
}

func (f *hangFixture) newMonitor() *Monitor {
	return NewMonitor(f.service, MonitorFuncs{
		Source:         func(netip.Addr) netip.Addr { return netip.Addr{} },
		IsStandby:      func() bool { return false },
		RespondedAt:    func(int) time.Time { return time.Time{} },
		LongestSilence: func() time.Duration { return 0 },
		Report: func(e servers.Event) {
			if h, isHealth := e.(servers.HealthChanged); isHealth && h.Server == 0 {
				f.diagnoses <- h
			}
		},
	})
}

func runMonitor(t *testing.T, m *Monitor) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { m.Run(ctx, Stagger{}) })
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return stop
}

func (f *hangFixture) await(t *testing.T, want servers.FailureCode) {
	t.Helper()
	for timeout := time.After(20 * time.Second); ; {
		select {
		case h := <-f.diagnoses:
			if h.Failure == want {
				return
			}
		case <-timeout:
			t.Fatalf("the server's failure has not become %q", want)
		}
	}
}

// The stopped program passes its checks, but ignores the question, which the other program answers. The verdict survives a reload.
func TestHungServerIsDownUntilItReacts(t *testing.T) {
	f := newHangFixture(t)
	first := f.newMonitor()
	stop := runMonitor(t, first)
	first.Hangs.RecordWait(conn.Wait{Server: 0, Other: 1, Waited: time.Second})
	f.await(t, servers.Hanging)
	stop()

	second := f.newMonitor()
	diagnosis, _ := first.Diagnosis(0)
	second.Inherit(diagnosis)
	second.Continue(0, first.Progress(0))
	runMonitor(t, second)
	for range 4 {
		if h := <-f.diagnoses; h.Failure != servers.Hanging {
			t.Fatalf("after the reload: %+v", h)
		}
	}
	close(f.resume)
	f.await(t, "")
}

// A server that expects a PROXY header logs an error for each connection without one.
func TestQuestionHasProxyHeader(t *testing.T) {
	f := newHangFixture(t)
	f.service.Config.ProxyProtocol = configs.ProxyV1
	received := make(chan string, 10)
	addr, _ := serve(t, "127.0.0.1:0", func(c net.Conn) {
		text, _ := io.ReadAll(c) // after an error, the text is incomplete
		received <- string(text)
	})
	f.service.Servers[0].Port = addr.Port()
	f.newMonitor().Hangs.ask(t.Context(), 0)
	if text := <-received; !strings.HasPrefix(text, "PROXY TCP4 ") {
		t.Errorf("the server has received %q", text)
	}
}
