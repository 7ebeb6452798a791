package intercept

import (
	"strings"
	"testing"
)

// After Route, this host receives packets from other hosts to a service's port at the address `routed`. It
// still forwards its own packets and those to other ports. Route also adds rules again that were deleted.
func TestRoute(t *testing.T) {
	l := newLab(t)
	g := func(args string) string { return run(t, "ip -n "+l.gateway+" "+args) }
	state := func() string {
		s := g("rule") + g("-6 rule")
		for line := range strings.Lines(g("route show table all") + g("-6 route show table all")) {
			if strings.Contains(line, "7973") { // the kernel changes other routes by itself
				s += line
			}
		}
		return s
	}
	route := func(to []Destination, want bool) {
		t.Helper()
		in(t, l.gateway, func() error {
			added, err := Route(to)
			if added != want {
				t.Errorf("something was missing: %v, want %v\n%s", added, want, state())
			}
			return err
		})
	}
	run(t, "ip netns exec "+l.gateway+" sysctl -w net.ipv4.ip_forward=1")
	empty := state()
	to := []Destination{to("10.7.0.7", 80, 81), to("fd07::7", 80, 80)}
	route(to, true)
	applied := state()
	for _, damage := range []string{"rule del pref 172", "rule del pref 173", "rule del pref 174", "-6 rule del pref 173", "route flush table 7973"} {
		g(damage)
		route(to, true)
		if now := state(); now != applied {
			t.Errorf("after %s:\n%s\nwant:\n%s", damage, now, applied)
		}
	}
	route(to, false)
	for lookup, local := range map[string]bool{
		"10.7.0.7 from 10.9.0.10 iif eth0 ipproto tcp dport 81": true,
		"10.7.0.7 from 10.9.0.10 iif eth0 ipproto tcp dport 82": false,
		"10.7.0.7 ipproto tcp dport 80":                         false,
	} {
		if got := g("route get " + lookup); strings.HasPrefix(got, "local ") != local {
			t.Errorf("%s: %s", lookup, got)
		}
	}
	route(to[1:], false)
	route(nil, false)
	if now := state(); now != empty {
		t.Errorf("removed:\n%s\nwant:\n%s", now, empty)
	}
}
