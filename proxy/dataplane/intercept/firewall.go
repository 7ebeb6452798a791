package intercept

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"sttcp/takeover/hostnet"
)

// overflowNoticedWithin is how long after an overflow of the conntrack table the daemon may still notice its refusals.
const overflowNoticedWithin = 5 * time.Second

// ExplainRefusals names the full conntrack table, or the chains of the firewall that may refuse new connections. If there are none, it
// lists other possible causes.
func ExplainRefusals() string {
	if hostnet.ConntrackOverflowedSince(time.Now().Add(-overflowNoticedWithin)) {
		return "its conntrack table is full; raise the sysctl net.netfilter.nf_conntrack_max"
	}
	chains, err := RefusingChains()
	switch {
	case err != nil:
		return fmt.Sprintf("check its firewall (%v)", err)
	case len(chains) == 0:
		return "no nftables chain is responsible; check that the host has the virtual IP (ip address), rp_filter, and iptables-legacy"
	}
	return "accept the ports of services, without DNAT, in its firewall's chains (" + strings.Join(chains, ", ") + ")"
}

// RefusingChains returns the chains of the host's firewall that drop, reject or redirect some packets to this
// host. The names have the form that `nft list chain` expects.
func RefusingChains() (names []string, err error) {
	all, err := ReadChains()
	if err != nil {
		return nil, fmt.Errorf("read the host's firewall: %w", err)
	}
	for _, c := range all {
		name, meetsClients := ChainForClients(c.Chain)
		if !meetsClients || c.Table.Name == tableName {
			continue
		}
		if c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop || slices.ContainsFunc(c.Rules, refuses) {
			names = append(names, name)
		}
	}
	return names, nil
}

// ChainForClients reports whether SYNs to this host may traverse a chain and returns its name for `nft list chain`.
func ChainForClients(c *nftables.Chain) (name string, meetsClients bool) {
	family, isIP := map[nftables.TableFamily]string{
		nftables.TableFamilyINet: "inet", nftables.TableFamilyIPv4: "ip", nftables.TableFamilyIPv6: "ip6",
	}[c.Table.Family]
	isOnTheWay := c.Hooknum == nil || *c.Hooknum == *nftables.ChainHookInput || *c.Hooknum == *nftables.ChainHookPrerouting
	return fmt.Sprintf("%s %s %s", family, c.Table.Name, c.Name), isIP && isOnTheWay
}

// refuses reports whether a rule drops or rejects packets, or changes their destination.
func refuses(r *nftables.Rule) bool {
	return slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
		switch e := e.(type) {
		case *expr.Verdict:
			return e.Kind == expr.VerdictDrop
		case *expr.NAT:
			return e.Type == expr.NATTypeDestNAT
		case *expr.Target: // a rule of iptables-nft
			return e.Name == "REJECT" || e.Name == "DNAT" || e.Name == "REDIRECT"
		case *expr.Reject, *expr.Redir:
			return true
		}
		return false
	})
}
