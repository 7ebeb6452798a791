package configs

import (
	"strings"
	"testing"
	"time"
)

// TestBytesOfChecks checks each way to write bytes, and that WriteServices keeps them.
func TestBytesOfChecks(t *testing.T) {
	for keys, want := range map[string][2]string{
		`send: "\x80\0\xff", expect: "\x80\xff"`: {"\x80\x00\xff", `\x80\xff`},
		`send: "\xc3\xa9\n", expect: '^\x80'`:    {"\xc3\xa9\n", `^\x80`},
		`send: 'é', expect: 'é'`:                 {"\xc3\xa9", `\xc3\xa9`},
		`send: "€", expect: "€"`:                 {"\xe2\x82\xac", `\xe2\x82\xac`},
		`send: !!binary gAA=, expect: x`:         {"\x80\x00", `x`},
	} {
		c := parse(t, svcWith("protocol: tcp", "health: {"+keys+"}"))
		h := c.VirtualIPs[0].Services[0].Health
		equal(t, keys, [2]string{h.Send, h.Expect.String()}, want)
		var out strings.Builder
		if err := c.WriteServices(&out); err != nil {
			t.Fatal(err)
		}
		before, _, _ := strings.Cut(base, "      - name: web")
		again := parse(t, before+"      "+strings.ReplaceAll(out.String(), "\n", "\n      "))
		equal(t, keys+", written and read", again.VirtualIPs[0].Services[0].Health, h)
	}
}

func TestTimeoutsOfChecks(t *testing.T) {
	for keys, want := range map[string]string{
		"health: {}":                                    "200ms of 200ms",
		"health: {interval: 3s}":                        "200ms of 200ms",
		"health: {connect_timeout: 1s}":                 "1s of 1s",
		"health: {send: a}":                             "200ms of 200ms",
		"health: {send: a, expect: b}":                  "250ms of 2s",
		"health: {expect: b, interval: 10ms}":           "200ms of 2s",
		"health: {expect: b, interval: 5s}":             "2s of 2s",
		"health: {expect: b, timeout: 1s}":              "1s of 1s",
		"health: {expect: b, connect_timeout: 1s}":      "1s of 2s",
		"health: {tls: {verify: none}}":                 "250ms of 2s",
		"health: {timeout: 5s, connect_timeout: 100ms}": "100ms of 5s",
		"protocol: redis":                               "250ms of 2s",
		"stateful: true":                                "1.2s of 1.2s",
		"stateful: true\n        protocol: redis":       "1.2s of 10s",
		"stateful: true\n        health: {timeout: 5s}": "1.2s of 5s",
		"stateful: true\n        health: {timeout: 1s}": "1s of 1s",
		"protocol: ftp":                                 "1s of 1s",
		"protocol: smtp":                                "200ms of 200ms",
	} {
		h := service(t, keys).Health
		equal(t, keys, h.ConnectTimeout.String()+" of "+h.Timeout.String(), want)
	}
}

// TestIntervalOfChecks checks that a program gets fewer than inetd's 256 connections a minute, unless the file asks for more.
func TestIntervalOfChecks(t *testing.T) {
	for keys, want := range map[string]string{
		"protocol: tcp":                        "TCP handshake every 200ms",
		"protocol: http":                       "HTTP OPTIONS / every 2s, TCP handshake every 200ms",
		"protocol: redis":                      "request and response every 250ms",
		"health: {expect: b}":                  "greeting every 250ms",
		"health: {send: a}":                    "request and response every 250ms",
		"health: {expect: b, interval: 100ms}": "greeting every 100ms",
	} {
		equal(t, keys, service(t, keys).Health.Describe(), want)
	}
}

func TestIdleForEver(t *testing.T) {
	equal(t, "0", service(t, "idle_timeout: 0").IdleTimeout, time.Duration(0))
	equal(t, "0s", service(t, "idle_timeout: 0s").IdleTimeout, time.Duration(0))
}

func TestHTTPCheck(t *testing.T) {
	h := service(t, "protocol: redis", "health: {http: {}}").Health
	equal(t, "defaults, without the profile's check", h, Health{
		Interval: 250 * time.Millisecond, Timeout: 2 * time.Second, ConnectTimeout: 250 * time.Millisecond, Rise: 2, Fall: 2, Watch: true,
		HTTP: &HTTPCheck{Method: "OPTIONS", Path: "/", Status: "200-399"},
	})
	statusCodes := service(t, "health: {http: {status: '200-204, 401'}}").Health.HTTP.Status
	for code, want := range map[int]bool{199: false, 200: true, 204: true, 205: false, 401: true, 503: false} {
		if statusCodes.Contains(code) != want {
			t.Errorf("%s contains %d: want %v", statusCodes, code, want)
		}
	}
}

func TestErrorsOfChecks(t *testing.T) {
	for keys, want := range map[string]string{
		"health: {send: a, http: {}}":                       "health.http: sends its own request",
		"health: {http: {status: 2xx}}":                     "health.http.status: expected status codes",
		"health: {http: {status: 299-200}}":                 "health.http.status: expected status codes",
		"health: {http: {path: '/a b'}}":                    "health.http.path: expected a path without spaces",
		"health: {http: {method: 'GET /'}}":                 "health.http.method: expected an HTTP method",
		`health: {http: {host: "a\r\nb"}}`:                  "health.http.host: expected a host",
		"stateful: true; on_marked_down: shutdown-sessions": "on_marked_down: shutdown_sessions needs stateful: false",
	} {
		_, err := Parse("f.yaml", []byte(svcWith(strings.Split(keys, "; ")...)), HostChecks{})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", keys, err, want)
		}
	}
}

// The status page shows the description to everybody, so it must not contain what a check sends.
func TestDescribeHealth(t *testing.T) {
	for want, h := range map[string]Health{
		"TCP handshake at port 81 every 0s": {Port: 81},
		"request and response every 0s":     {Send: "AUTH secret\r\n"},
		"HTTP OPTIONS / every 0s":           {Send: "OPTIONS / HTTP/1.0\r\nCookie: secret\r\n\r\n"},
		"HTTP GET /health every 0s":         {HTTP: &HTTPCheck{Method: "GET", Path: "/health?token=secret"}},
	} {
		if got := h.Describe(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestMistakesWithUncheckedServers(t *testing.T) {
	const spare = "{name: s1, address: 10.9.0.11, backup: true, check: false}"
	for keys, want := range map[string]string{
		"legs: 1, servers: [" + spare + "]": "servers[0].check: every server is a spare",
		"legs: 2, stateful: true, servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12, check: false}]": "servers[1].check: cannot be false",
	} {
		if _, err := Parse("f.yaml", []byte(atHost("ports: [7], "+keys)), HostChecks{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", keys, err, want)
		}
	}
}
