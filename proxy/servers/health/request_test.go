package health

import (
	"context"
	"net"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/configs"
	"sttcp/proxy/support/wait"
)

// TestRequestInterval checks a server for 4.4 s. A passed request is R, a passed handshake is a dot, a failed request is F, and a
// failed handshake is x. Each mark takes 250 ms, unless a request waits.
func TestRequestInterval(t *testing.T) {
	cfg := Config{
		Interval: 250 * ms, ConnectTimeout: 250 * ms, Timeout: 2000 * ms, RequestInterval: 2000 * ms, Rise: 2, HTTP: &configs.HTTPCheck{},
	}
	type period struct{ from, to time.Duration }
	for name, tt := range map[string]struct {
		wrong, hung, cutOff period
		want                string
	}{
		"healthy":              {want: "RR.......R.......R"},
		"502 for a while":      {wrong: period{300 * ms, 2900 * ms}, want: "RR.......FFFRR...."},
		"cut off for a while":  {cutOff: period{600 * ms, 1400 * ms}, want: "RR.xxxRR.......R.."},
		"hung":                 {hung: period{300 * ms, time.Hour}, want: "RR.......F"},
		"cut off in a request": {hung: period{300 * ms, time.Hour}, cutOff: period{2300 * ms, time.Hour}, want: "RR.......xxxxxxx"},
	} {
		synctest.Test(t, func(t *testing.T) {
			start, got := time.Now(), ""
			isNow := func(p period) bool { return p.from <= time.Since(start) && time.Since(start) < p.to }
			c := New(cfg, make([]netip.AddrPort, 1), func(r Result) { got += markOf(r) })
			c.connect = func(ctx context.Context, _ int) error {
				if !isNow(tt.cutOff) {
					return nil
				}
				wait.Sleep(ctx, cfg.ConnectTimeout)
				return &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
			}
			c.check = func(ctx context.Context, server int) (string, error) {
				switch {
				case isNow(tt.cutOff):
					return "", c.connect(ctx, server)
				case isNow(tt.hung):
					wait.Sleep(ctx, cfg.Timeout)
					return "", os.ErrDeadlineExceeded
				case isNow(tt.wrong):
					return "", errWrongResponse
				}
				return "", nil
			}
			c.Run(Stagger{})
			time.Sleep(4400 * ms)
			c.Close()
			if got != tt.want {
				t.Errorf("%s: got %s, want %s", name, got, tt.want)
			}
		})
	}
}

// A stateful server that loses power within a check is found by the next handshake, and not after the request's long timeout.
func TestStatefulRequestEndsWithHandshakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keys := configs.Health{Interval: 250 * ms, ConnectTimeout: 1200 * ms, Timeout: 10 * time.Second, HTTP: &configs.HTTPCheck{}}
		got := ""
		c := New(configOf(&configs.Service{Stateful: true, Health: keys}, nil), make([]netip.AddrPort, 1), func(r Result) { got += markOf(r) })
		c.connect = func(ctx context.Context, _ int) error {
			wait.Sleep(ctx, keys.ConnectTimeout)
			return &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
		}
		c.check = func(ctx context.Context, _ int) (string, error) {
			wait.Sleep(ctx, keys.Timeout)
			return "", os.ErrDeadlineExceeded
		}
		c.Run(Stagger{})
		time.Sleep(1500 * ms)
		c.Close()
		if got != "x" {
			t.Errorf("got %q, want a failed handshake", got)
		}
	})
}

func markOf(r Result) string {
	switch {
	case r.Answered:
		return "R"
	case r.Err == nil:
		return "."
	case isOfConnect(r.Err):
		return "x"
	}
	return "F"
}
