package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv6"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
)

func shell(script string) error {
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return nil
}

// nft returns a command that adds a rule to a new chain.
func nft(kind, hook, rule string) string {
	return fmt.Sprintf("nft 'table inet t { chain c { type %s hook %s priority 0; %s; }; }'", kind, hook, rule)
}

// TestBypassed checks that doctor and the running gateway name what the data plane bypasses, and nothing else.
func TestBypassed(t *testing.T) {
	const (
		policy   = "ip xfrm policy add "
		clamp    = "tcp flags syn tcp option maxseg size set "
		bypassed = "clamps the MSS to 1300"
		limit    = "limits connections"
		toVIP    = "translates destinations to 10.9.0.100"
		toOther  = "translates 10.9.0.11:80 to 10.9.0.21:81 (DNAT)"
	)
	cases := map[string]string{ // the command, and a part of the problem; "": there is none
		policy + "src 10.9.0.0/24 dst 10.7.0.0/24 dir out tmpl proto esp":                   "does not serve the clients",
		policy + "src 10.7.0.0/24 dst 10.9.0.0/24 dir in tmpl proto esp":                    "does not serve the clients",
		policy + "src fd09::/64 dst fd09::12 proto tcp dport 80 dir out tmpl proto esp":     "requires for server s2",
		policy + "src 10.9.0.1 dst 10.9.0.0/24 dir out tmpl proto esp":                      "",
		nft("nat", "output", "ip daddr 10.9.0.11 tcp dport 80 dnat ip to 10.9.0.21:81"):     toOther,
		nft("nat", "output", "dnat ip6 to ip6 daddr map { fd09::12 : fd09::22 }"):           "to [fd09::22]:80 (DNAT)",
		nft("nat", "output", "ip daddr 10.9.0.99 dnat ip to 10.9.0.21"):                     "",
		nft("nat", "postrouting", "masquerade"):                                             "the source 10.9.0.100 to 10.9.0.1 (SNAT)",
		nft("nat", "prerouting", "ip daddr 192.0.2.1 dnat ip to 10.9.0.100"):                "chain inet t c " + toVIP,
		nft("nat", "prerouting", "tcp dport 2222 dnat ip to 10.9.0.100:22"):                 "",
		nft("filter", "input", "tcp dport 80 ct count over 9 drop"):                         limit,
		nft("filter", "input", "tcp dport { 22, 80 } meter m { ip saddr ct count over 9 }"): limit,
		nft("filter", "input", "ct original packets 1 ct count over 9 drop"):                limit,
		nft("filter", "input", "tcp dport 22 ct count over 9 drop"):                         "",
		nft("filter", "forward", "ct count over 9 drop"):                                    "",
	}
	for _, hook := range []string{"forward", "postrouting"} {
		late := nft("filter", hook, clamp+"1300")
		early := "nft 'table ip u { chain d { " + clamp + "%d; }; chain c { type filter hook prerouting priority 0; jump d; }; }'"
		cases[late] = bypassed
		cases[late+"; "+fmt.Sprintf(early, 1300)] = ""
		cases[late+"; "+fmt.Sprintf(early, 1400)] = bypassed
	}
	cases[nft("filter", "forward", clamp+"rt mtu")] = ""
	for _, iptables := range []string{"iptables-nft", "iptables-legacy -w"} {
		mangle := iptables + " -t mangle -p tcp --syn -j TCPMSS "
		cases[mangle+"-A FORWARD --set-mss 1300"] = bypassed
		cases[mangle+"-A FORWARD --clamp-mss-to-pmtu; "+mangle+"-A PREROUTING --set-mss 1300"] = ""
		cases[iptables+" -t nat -A OUTPUT -p tcp -d 10.9.0.11 -j DNAT --to 10.9.0.21:81"] = toOther
		cases[iptables+" -t nat -A PREROUTING -p tcp --dport 8080 -j DNAT --to 10.9.0.100:80"] = toVIP
		cases[iptables+" -A INPUT -p tcp --syn --dport 80 -m connlimit --connlimit-above 9 -j REJECT"] = limit
		cases[iptables+" -A INPUT -p tcp --syn --dport 22 -m connlimit --connlimit-above 9 -j REJECT"] = ""
	}
	for command, want := range cases {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			in(t, func() error {
				if err := shell(command); err != nil {
					return err
				}
				cfg := example(t)
				found := strings.Join(append(Problems(cfg), FirewallProblems(cfg)...), "\n")
				if !strings.Contains(found, want) || want == "" && found != "" {
					t.Errorf("%s\nfound %q, want %q", command, found, want)
				}
				return nil
			})
		})
	}
}

// TestAdviceForRouters follows the advice for a gateway that is its servers' router. It must remove the warnings, and
// leave the default route that the host has learnt.
func TestAdviceForRouters(t *testing.T) {
	in(t, func() error {
		cfg := example(t)
		service(cfg).Source = configs.SourceClient
		err := errors.Join(write("net/ipv4/ip_forward", "0"), write("net/ipv4/conf/all/send_redirects", "1"),
			write("net/ipv4/conf/eth0/send_redirects", "1"), write("net/ipv6/conf/eth0/accept_ra", "1"), learnRouter())
		if err != nil {
			return err
		}
		advice := func() []finding {
			h := newCheckInput(cfg, "/proc/sys")
			return append(redirects(h), forwarding(h)...)
		}
		expect(t, lines(advice()...), "warn", "ICMP redirects on eth0", "server s1")
		expect(t, lines(advice()...), "warn", "ICMPv6 redirects on eth0", "icmpv6 type nd-redirect drop")
		for _, f := range advice() {
			if commands, _, _ := strings.Cut(f.fix, " ("); strings.HasPrefix(commands, "sysctl") {
				err = errors.Join(err, shell(commands))
			}
		}
		err = errors.Join(err, shell(nft("filter", "output", "icmpv6 type nd-redirect drop")))
		if now := lines(advice()...); strings.Contains(now, "warn") || len(linksWithLearntRoutes()) == 0 {
			t.Errorf("interfaces with learnt routes: %v\n%s", linksWithLearntRoutes(), now)
		}
		return err
	})
}

// learnRouter sends router advertisements from the other end of eth0, until the kernel has learnt a default route.
func learnRouter() error {
	if err := ip("addr add fe80::99/64 dev peer nodad"); err != nil {
		return err
	}
	if err := write("net/ipv6/conf/eth0/accept_ra_from_local", "1"); err != nil {
		return err
	}
	router, err := icmp.ListenPacket("ip6:ipv6-icmp", "fe80::99%peer")
	if err != nil {
		return err
	}
	defer router.Close()
	return lab.Until(context.Background(), "a learnt route", func() error {
		const advertisement, lifetime = 134, 7 // the lifetime is in units of 256 s
		_, err := router.IPv6PacketConn().WriteTo([]byte{advertisement, 6: lifetime, 15: 0}, &ipv6.ControlMessage{HopLimit: 255},
			&net.IPAddr{IP: net.IPv6linklocalallnodes, Zone: "peer"})
		if len(linksWithLearntRoutes()) == 0 {
			return fmt.Errorf("there is none (%v)", err)
		}
		return nil
	})
}

// A gateway between two networks sends no redirects.
func TestNoRedirectsBetweenNetworks(t *testing.T) {
	in(t, func() error {
		cfg := example(t)
		service(cfg).Source = configs.SourceClient
		service(cfg).Servers = service(cfg).Servers[:1]
		service(cfg).Servers[0].Address = netip.MustParseAddr("10.8.0.11")
		err := errors.Join(ip("addr add 10.8.0.1/24 dev peer"), write("net/ipv4/conf/all/send_redirects", "1"))
		if found := redirects(newCheckInput(cfg, "/proc/sys")); found != nil {
			t.Error(found)
		}
		return err
	})
}

func FuzzParseLegacy(f *testing.F) {
	f.Add("-A INPUT -p tcp ! --dport 80 -m connlimit -j DNAT --to-destination [fd09::100]:80")
	f.Fuzz(func(t *testing.T, line string) {
		if r, meetsClients := parseLegacy(line); meetsClients && !strings.Contains(line, r.chain) {
			t.Errorf("%+v", r)
		}
	})
}

// A firewall that the doctor cannot read must not count as a firewall without rules.
func TestUnreadFirewall(t *testing.T) {
	h := &checkInput{rules: &firewallState{}}
	h.rules.readSaved("missing-iptables")
	if found := unreadFirewall(h); len(found) != 1 || !strings.Contains(found[0].what, "cannot read the rules of missing-iptables") {
		t.Errorf("findings: %v", found)
	}
}
