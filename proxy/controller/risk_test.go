package controller

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/conn"
)

// TestCommandsAgreeAboutRisk asks each command whether a connection would survive the loss of its primary, s1.
func TestCommandsAgreeAboutRisk(t *testing.T) {
	type change func(*Controller, *conn.Conn)
	backupFails := func(p *Controller, _ *conn.Conn) {
		p.services[0].events.report(servers.HealthChanged{Server: 1, Reason: "health check failed"})
	}
	for _, tc := range []struct {
		name      string
		change    change
		sentence  string
		tolerates string // the commands that go on nevertheless
	}{
		{"nothing", func(*Controller, *conn.Conn) {}, "", "connections status drain maint failover"},
		{"no backup", func(_ *Controller, c *conn.Conn) { c.Legs = c.Legs[:1] }, "it has only one server", ""},
		{"lost leg", func(_ *Controller, c *conn.Conn) { c.Legs[1].Up = false }, "it continues without s2", ""},
		{"closed leg", func(_ *Controller, c *conn.Conn) { c.Legs[1].Ended = true }, "s2 has closed it", ""},
		{"backup is down", backupFails, "s2 is down: health check failed", ""},
		{"backup lags", func(_ *Controller, c *conn.Conn) { c.Legs[1].Lag = time.Hour }, "s2 lags", ""},
		{"proof lags", func(_ *Controller, c *conn.Conn) { c.Unproven = time.Hour }, "s2 lags", ""},
		{"difference", func(_ *Controller, c *conn.Conn) { c.Differs = true }, "the servers' responses differ", ""},
		{"unconfirmed", func(_ *Controller, c *conn.Conn) { c.Unconfirmed = true }, "no response from s2 has been compared", ""},
		{"dispute", func(_ *Controller, c *conn.Conn) { c.Differs, c.Disputed, c.IsGateOpen = true, true, true }, "masks", "status failover"},
		{"dispute at the gate", func(_ *Controller, c *conn.Conn) { c.Differs, c.Disputed = true, true }, "compared with", "status drain maint failover"},
		{"backup is behind", func(_ *Controller, c *conn.Conn) { c.IsExposed = true }, "compared with", "status drain maint failover"},
		{"silent backup", func(_ *Controller, c *conn.Conn) { c.Legs[1].IsSilent = true }, "s2 does not answer its probes", ""},
		{"unheard backup", func(_ *Controller, c *conn.Conn) { c.Legs[1].IsSuspect = true }, "s2 has not answered a probe", ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel() // a refused failover waits for protectionWait
			var tolerates []string
			for _, command := range []string{"connections", "status", "drain", "maint", "failover"} {
				p, k := newFake(t, t.TempDir())
				tc.change(p, &k.connections[0])
				objection := objectionOf(t, p, command)
				p.finish(t)
				if objection == "" {
					tolerates = append(tolerates, command)
				} else if command != "maint" && command != "status" && !strings.Contains(objection, tc.sentence) {
					t.Errorf("%s says %q, want %q", command, objection, tc.sentence)
				}
			}
			if got := strings.Join(tolerates, " "); got != tc.tolerates {
				t.Errorf("it survives according to %q, want %q", got, tc.tolerates)
			}
		})
	}
}

// objectionOf returns what a command says against the loss of web/s1, or "".
func objectionOf(t *testing.T, p *Controller, command string) string {
	t.Helper()
	listed := slices.Collect(reporterOf(p).Connections)[0]
	switch command {
	case "status":
		if reporterOf(p).Services()[0].ProtectedConnections != 1 {
			return "it does not count as protected"
		}
		return ""
	case "drain":
		outcome, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.DrainServer, Name: "web/s1", Timeout: 300 * time.Millisecond})
		if isSafe := strings.Contains(outcome.Summary, "it is safe"); isSafe != (err == nil) || isSafe != (reasons(outcome) == "") {
			t.Errorf("drain: %+v, %v", outcome, err)
		}
		return reasons(outcome)
	case "maint":
		if _, err := p.Operations().Run(t.Context(), ops.Operation{Action: servers.MaintServer, Name: "web/s1"}); err != nil {
			return err.Error()
		}
		return ""
	case "failover":
		if _, err := p.Operations().FailOver(t.Context(), listed.ID); !errors.Is(err, ops.ErrEnded) { // the fake ends it when it gets the command
			return err.Error()
		}
		return ""
	}
	return listed.Unprotected
}

// newFakeWeb is newFake with further keys for the service web, which has port 80.
func newFakeWeb(t *testing.T, keys ...string) (*Controller, *fakeKernel) {
	t.Helper()
	const legs = "legs: 2"
	lines := strings.Join(keys, "\n        ")
	if !strings.Contains(lines, "legs:") && !strings.Contains(lines, "protocol: http") {
		lines += "\n        " + legs
	}
	p, k := newFakeWith(t, strings.Replace(example, legs, lines, 1), t.TempDir())
	t.Cleanup(func() { p.finish(t) })
	return p, k
}

// TestOneLegIsHealthy checks that legs: 1 is no finding while another server could take the clients, and promises nothing.
func TestOneLegIsHealthy(t *testing.T) {
	p, k := newFakeWeb(t, "legs: 1")
	k.connections[0].Legs = k.connections[0].Legs[:1]
	check := func(want status.ProtectionLevel) {
		t.Helper()
		web := reporterOf(p).Services()[0]
		hasFinding := slices.ContainsFunc(reporterOf(p).Findings(), func(f status.Finding) bool { return f.Service == "web" })
		if web.Protection.Survives != want || hasFinding == want.IsAsConfigured() || web.Protected || web.ProtectedConnections > 0 {
			t.Errorf("%+v with the findings %q, want %s", web, notesOf(p), want)
		}
	}
	check(status.SurvivalOneLeg)
	p.services[0].events.report(servers.HealthChanged{Server: 1, Reason: "health check failed"})
	check(status.SurvivalNo)
	p.services[0].events.report(servers.HealthChanged{Server: 1, Reason: "it is a replica", Declines: true})
	check(status.SurvivalOneLeg)
}

// TestWebServerIsNoReplica checks that a web server whose check gets a 502 is a finding, also without resume.
func TestWebServerIsNoReplica(t *testing.T) {
	p, _ := newFakeWeb(t, "protocol: http", "session: {on_failure: close}")
	p.services[0].events.report(servers.HealthChanged{Server: 1, Reason: "status 502", Declines: true})
	if got := reporterOf(p).Services()[0].Protection; got.Survives != status.SurvivalNo {
		t.Errorf("the protection is %+v", got)
	}
}

// TestOnlyWrittenHTTPRepeats checks that the gateway repeats no request because of a guess.
func TestOnlyWrittenHTTPRepeats(t *testing.T) {
	for _, tc := range []struct {
		keys    []string
		repeats bool
	}{
		{nil, false},
		{[]string{"legs: 1"}, false},
		{[]string{"protocol: auto", "boundary: http"}, false},
		{[]string{"protocol: http", "session: {on_failure: close}"}, false},
		{[]string{"protocol: http", `session: {replay: "off"}`}, false},
		{[]string{"protocol: http"}, true},
		{[]string{"session: {replay: nothing, framing: http}"}, true},
	} {
		p, _ := newFakeWeb(t, tc.keys...)
		if got := p.config.describe(p.services[0].Service).Resumes; got != tc.repeats {
			t.Errorf("%q: resume is %t", tc.keys, got)
		}
	}
}
