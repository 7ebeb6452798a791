package intercept

import (
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// This file reads the rules of the host's firewall. nftables.Conn.GetRules returns no rule of a chain if it cannot decode one expression,
// such as `ct original`. It also needs a request for each chain, and Kubernetes has thousands.

// Chain is a chain of nftables or iptables-nft with its rules.
type Chain struct {
	*nftables.Chain
	// Rules have the kinds of expressions that newExpression knows, and nil in the place of all others.
	Rules []*nftables.Rule
}

// chainID identifies a chain.
type chainID struct {
	family      nftables.TableFamily
	table, name string
}

// ReadChains returns all chains of the host's firewall.
func ReadChains() (chains []Chain, err error) {
	all, err := new(nftables.Conn).ListChains()
	if err != nil {
		return nil, fmt.Errorf("list chains: %w", err)
	}
	rules, err := readRules()
	if err != nil {
		return nil, fmt.Errorf("list rules: %w", err)
	}
	for _, c := range all {
		chains = append(chains, Chain{c, rules[chainID{c.Table.Family, c.Table.Name, c.Name}]})
	}
	return chains, nil
}

// headerLen is the size of struct nfgenmsg, with which each message begins. Its first byte is the family.
const headerLen = 4

func readRules() (map[chainID][]*nftables.Rule, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	messages, err := conn.Execute(netlink.Message{
		Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETRULE, Flags: netlink.Request | netlink.Dump},
		Data:   make([]byte, headerLen), // all families
	})
	rules := map[chainID][]*nftables.Rule{}
	for _, m := range messages {
		family, fields := m.Data[0], attributesOf(m.Data[headerLen:])
		table, chain := unix.ByteSliceToString(fields[unix.NFTA_RULE_TABLE]), unix.ByteSliceToString(fields[unix.NFTA_RULE_CHAIN])
		id := chainID{nftables.TableFamily(family), table, chain}
		rule := &nftables.Rule{}
		list, _ := netlink.UnmarshalAttributes(fields[unix.NFTA_RULE_EXPRESSIONS]) // the kernel's attributes are well-formed
		for _, item := range list {
			rule.Exprs = append(rule.Exprs, decodeExpression(family, attributesOf(item.Data)))
		}
		rules[id] = append(rules[id], rule)
	}
	return rules, err
}

// attributesOf returns the values of netlink attributes by their type.
func attributesOf(b []byte) map[uint16][]byte {
	all, _ := netlink.UnmarshalAttributes(b) // the kernel's attributes are well-formed
	values := map[uint16][]byte{}
	for _, a := range all {
		values[a.Type&^netlink.Nested] = a.Data
	}
	return values
}

// decodeExpression returns as much of an expression as package expr can decode, such as the name of a target without its options.
func decodeExpression(family byte, fields map[uint16][]byte) expr.Any {
	e := newExpression(unix.ByteSliceToString(fields[unix.NFTA_EXPR_NAME]))
	if e == nil {
		return nil
	}
	_ = expr.Unmarshal(family, fields[unix.NFTA_EXPR_DATA], e)
	if value, isImmediate := e.(*expr.Immediate); isImmediate && value.Register == unix.NFT_REG_VERDICT {
		e = &expr.Verdict{}
		_ = expr.Unmarshal(family, fields[unix.NFTA_EXPR_DATA], e)
	}
	return e
}

// newExpression returns an empty expression of a kind that the gateway looks for, or nil.
func newExpression(name string) expr.Any {
	switch name {
	case "cmp":
		return &expr.Cmp{}
	case "connlimit":
		return &expr.Connlimit{}
	case "dynset":
		return &expr.Dynset{}
	case "exthdr":
		return &expr.Exthdr{}
	case "fib":
		return &expr.Fib{}
	case "immediate":
		return &expr.Immediate{}
	case "masq":
		return &expr.Masq{}
	case "match":
		return &expr.Match{}
	case "nat":
		return &expr.NAT{}
	case "payload":
		return &expr.Payload{}
	case "redir":
		return &expr.Redir{}
	case "reject":
		return &expr.Reject{}
	case "target":
		return &expr.Target{}
	}
	return nil
}
