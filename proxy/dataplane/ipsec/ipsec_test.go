package ipsec

import (
	"net/netip"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
)

// policies are added in an order that differs from that of their priorities.
const policies = `xfrm policy add src 0.0.0.0/0 dst 10.7.0.0/16 dir out priority 20 tmpl proto esp
xfrm policy add src 10.9.0.0/24 dst 10.7.0.0/16 dir out priority 15 tmpl proto esp
xfrm policy add src 10.9.0.0/24 dst 10.7.1.0/24 proto tcp sport 443 dir out priority 10
xfrm policy add src 0.0.0.0/0 dst 0.0.0.0/0 dir out priority 30
xfrm policy add src ::/0 dst fd07::/64 dir out action block
xfrm policy add src 10.9.0.0/24 dst 10.1.0.0/16 proto udp dir out tmpl proto esp
xfrm policy add src 10.9.0.0/24 dst 10.2.0.0/16 dir out mark 5 tmpl proto esp
xfrm policy add src 10.9.0.0/24 dst 10.3.0.0/16 dir out if_id 5 tmpl proto esp
xfrm policy add src 10.9.0.0/24 dst 10.4.0.0/16 dir out tmpl proto esp level use
xfrm policy add src 10.5.0.0/16 dst 10.9.0.0/24 dir in tmpl proto esp
xfrm policy add src 10.9.0.0/24 dst 10.6.1.0/24 dir out priority 5
xfrm policy add src 10.9.0.0/24 dst 10.6.0.0/16 dir out priority 5 tmpl proto esp`

func newHost(t *testing.T) *lab.Host {
	t.Parallel()
	h := labtest.EmptyHost(t)
	labtest.Must(t, h.Sysctl("net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1", "net.ipv4.conf.all.rp_filter=0",
		"net.ipv4.conf.default.rp_filter=0"))
	labtest.Must(t, h.IP("link add plane up type veth peer name eth0\nlink set eth0 up\naddr add 10.9.0.1/24 dev eth0\n"+
		"route add default dev eth0\nroute add ::/0 dev eth0\n"+policies))
	return h
}

var packets = []struct {
	from, port, to         string
	isStopped, isForbidden bool // by the rules; by a policy of either direction
}{
	{"10.9.0.100", "80", "10.7.1.1", true, true},
	{"10.9.0.100", "443", "10.7.1.1", false, false},
	{"10.9.0.100", "443", "10.7.2.1", true, true},
	{"192.0.2.1", "443", "10.7.1.1", true, true},
	{"10.9.0.100", "80", "10.8.0.1", false, false},
	{"fd09::100", "80", "fd07::1", true, true},
	{"fd09::100", "80", "fd08::1", false, false},
	{"10.9.0.100", "80", "10.1.0.1", false, false},
	{"10.9.0.100", "80", "10.2.0.1", false, false},
	{"10.9.0.100", "80", "10.3.0.1", false, false},
	{"10.9.0.100", "80", "10.4.0.1", false, false},
	{"10.9.0.100", "80", "10.5.0.1", false, true},
	{"10.9.0.100", "80", "10.6.1.1", false, false},
	{"10.9.0.100", "80", "10.6.2.1", true, true},
}

func TestForbidding(t *testing.T) {
	var all Policies
	labtest.Must(t, newHost(t).Do(func() (err error) { all, err = Read(); return err }))
	for _, p := range packets {
		port := netip.MustParseAddrPort("0.0.0.0:" + p.port).Port()
		local := Host(netip.MustParseAddr(p.from), configs.PortRange{First: port, Last: port})
		if policy, found := all.Forbidding(local, Host(netip.MustParseAddr(p.to), AllPorts)); found != p.isForbidden {
			t.Errorf("%+v: %v, %v", p, found, policy)
		}
	}
}

// The rules stop exactly the packets that the policies forbid. They follow changes, and are restored after damage.
func TestEnforce(t *testing.T) {
	h := newHost(t)
	state := func() string {
		out, err := h.Run(t.Context(), "sh", "-c", "ip rule; ip -6 rule; ip route show table all proto 173")
		labtest.Must(t, err)
		return out
	}
	enforce := func() string {
		t.Helper()
		labtest.Must(t, h.Do(func() error { return Enforce("plane") }))
		return state()
	}
	empty, first := state(), enforce()
	for _, p := range packets {
		err := h.IP("route get %s from %s iif plane ipproto tcp sport %s dport 40000", p.to, p.from, p.port)
		if (err != nil) != p.isStopped {
			t.Errorf("%+v: %v\n%s", p, err, state())
		}
	}
	if second := enforce(); second != first {
		t.Errorf("the rules were written again:\n%s\n%s", first, second)
	}
	for _, change := range []string{
		"rule del pref 160", "rule del pref 162", "route flush table 7974",
		"rule add pref 160 from 10.9.0.0/24 to 10.8.0.0/24 iif plane lookup 7974 protocol 173",
	} {
		labtest.Must(t, h.IP("%s", change))
		if now := enforce(); strings.ReplaceAll(now, "161:", "160:") != first {
			t.Errorf("after %s:\n%s\nwant:\n%s", change, now, first)
		}
	}
	labtest.Must(t, h.IP("xfrm policy add src 10.9.0.0/24 dst 172.16.0.0/12 dir out tmpl proto esp"))
	if now := enforce(); !strings.Contains(now, "172.16.0.0/12") {
		t.Errorf("the new policy is missing:\n%s", now)
	}
	labtest.Must(t, h.Do(Remove))
	if now := state(); now != empty {
		t.Errorf("left:\n%s", now)
	}
}
