package doctor

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
)

// oneServer returns the input for a service with further keys, and one server on this host.
func oneServer(t *testing.T, keys, serverKeys string) *checkInput {
	t.Helper()
	const text = "services: [{name: a, ports: [80], legs: 1, servers: [{name: s1, address: 127.0.0.1, %s}], %s}]"
	cfg, err := configs.Parse("f.yaml", fmt.Appendf(nil, text, serverKeys, keys), configs.HostChecks{})
	labtest.Must(t, err)
	return &checkInput{cfg: cfg}
}

// TestDistantServers checks the warning for each kind of health check, and that its remedy makes the warning go away.
func TestDistantServers(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		keys, health, server string
		roundTrip            time.Duration
		want                 string // health.timeout and health.connect_timeout
	}{
		{roundTrip: 150 * ms},
		{roundTrip: 300 * ms, want: "600ms 600ms"},
		{roundTrip: 300 * ms, server: "check: false", want: "600ms 600ms"},
		{roundTrip: 300 * ms, health: "timeout: 1s"},
		{roundTrip: 300 * ms, health: "timeout: 1s, connect_timeout: 100ms", want: "1s 600ms"},
		{roundTrip: 300 * ms, health: "timeout: 250ms, connect_timeout: 1s", want: "600ms 600ms"},
		{roundTrip: 300 * ms, keys: "protocol: http,", want: "2s 600ms"},
		{roundTrip: 300 * ms, keys: "protocol: http,", health: "timeout: 500ms", want: "1.2s 600ms"},
		{roundTrip: 300 * ms, keys: "protocol: http,", health: "timeout: 500ms", server: "check: false"},
		{roundTrip: 300 * ms, keys: "protocol: http,", health: "timeout: 800ms, tls: {verify: none}", want: "1.8s 800ms"},
		{roundTrip: 300 * ms, keys: "protocol: ftp,"},
		{roundTrip: 300 * ms, keys: "stateful: true,"},
		{roundTrip: 1300 * ms, keys: "stateful: true,", health: "timeout: 5s", want: "5s 2.6s"},
	} {
		judge := func(health string) []finding {
			return tooDistant(oneServer(t, c.keys+"health: {"+health+"}", c.server).servers()[0], c.roundTrip)
		}
		found := judge(c.health)
		if c.want == "" {
			if found != nil {
				t.Errorf("%+v: %v", c, found)
			}
			continue
		}
		timeout, connect, _ := strings.Cut(c.want, " ")
		if fix := "set health.timeout: " + timeout + " and health.connect_timeout: " + connect; len(found) != 1 || found[0].fix != fix {
			t.Errorf("%+v: %v", c, found)
		}
		if found := judge("timeout: " + timeout + ", connect_timeout: " + connect); found != nil {
			t.Errorf("%+v: after the remedy: %v", c, found)
		}
	}
}

// TestRoundTripIsMeasured has a limit that even a handshake within this host exceeds.
func TestRoundTripIsMeasured(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	labtest.Must(t, err)
	defer listener.Close()
	defer func(was time.Duration) { responseTime = was }(responseTime)
	responseTime = 10 * time.Second
	for limit, want := range map[time.Duration]bool{time.Nanosecond: true, time.Minute: false} {
		h := oneServer(t, "", fmt.Sprint("port: ", listener.Addr().(*net.TCPAddr).Port))
		keys := &h.servers()[0].service.Health
		keys.Timeout, keys.ConnectTimeout = limit, limit
		if report := fmt.Sprint(serverAnswers(h)); strings.Contains(report, "too far away") != want {
			t.Errorf("with a limit of %v: %s", limit, report)
		}
	}
}
