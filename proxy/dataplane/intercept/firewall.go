package intercept

import (
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// ExplainRefusals names the chains of the firewall that may refuse new connections, or lists other possible causes if there are none.
func ExplainRefusals() string {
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
	conn, err := nftables.New()
	if err != nil {
		return nil, fmt.Errorf("read the host's firewall: %w", err)
	}
	all, err := conn.ListChains()
	if err != nil {
		return nil, fmt.Errorf("read the host's firewall: %w", err)
	}
	for _, c := range all {
		name, meetsClients := ChainForClients(c)
		if !meetsClients {
			continue
		}
		rules, err := conn.GetRules(c.Table, c)
		if err != nil {
			return nil, fmt.Errorf("read the host's firewall: %w", err)
		}
		if c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop || slices.ContainsFunc(rules, refuses) {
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
