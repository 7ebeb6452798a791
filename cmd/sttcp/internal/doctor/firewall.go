package doctor

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"

	"sttcp/proxy/dataplane/intercept"
)

// firewallState is a summary of the host's nftables and iptables rules.
type firewallState struct {
	hasNAT           bool
	randomPortsChain string // a chain that masquerades with random source ports, or ""
	clamps           mssClampRules
	rules            []firewallRule // the rules that new connections to this host may traverse
	unread           []error        // why parts of the firewall are unknown
}

type firewallRule struct {
	chain             string // as `nft list chain` names it, or with the name of the program
	port              uint16 // the destination port to which the rule is limited; 0: several, or any
	limitsConnections bool
	checksReversePath bool
	newAddress        netip.Addr // the destination after DNAT, if the rule has one
	newPort           uint16     // 0 if the port is unchanged
}

// firewall returns the firewall's state, which it reads on the first call.
func (ci *checkInput) firewall() *firewallState {
	if ci.rules == nil {
		ci.rules = &firewallState{clamps: mssClampRules{jumps: map[string][]string{}}}
		ci.rules.readNftables()
		ci.rules.readLegacy("iptables-legacy", "ip_tables_names")
		ci.rules.readLegacy("ip6tables-legacy", "ip6_tables_names")
	}
	return ci.rules
}

// recordUnread records that a part of the firewall is unknown, unless err is nil.
func (f *firewallState) recordUnread(part string, err error) {
	if err != nil {
		f.unread = append(f.unread, fmt.Errorf("cannot read %s (%w)", part, err))
	}
}

// unreadFirewall warns about the parts of the firewall that the other checks could not see.
func unreadFirewall(h *checkInput) (out []finding) {
	for _, err := range h.firewall().unread {
		out = append(out, warn("check it manually for NAT, connection limits, MSS clamps and reverse path filters", "%v", err))
	}
	return out
}

func (f *firewallState) find(matches func(firewallRule) bool) (firewallRule, bool) {
	if i := slices.IndexFunc(f.rules, matches); i >= 0 {
		return f.rules[i], true
	}
	return firewallRule{}, false
}

// readNftables also reads the rules of iptables-nft.
func (f *firewallState) readNftables() {
	chains, err := intercept.ReadChains()
	f.recordUnread("nftables", err)
	for _, c := range chains {
		f.hasNAT = f.hasNAT || c.Type == nftables.ChainTypeNAT
		name, meetsClients := intercept.ChainForClients(c.Chain)
		f.clamps.readChain(c.Chain, name, meetsClients, c.Rules)
		if slices.ContainsFunc(c.Rules, func(r *nftables.Rule) bool { return slices.ContainsFunc(r.Exprs, choosesRandomPort) }) {
			f.randomPortsChain = c.Table.Name + " " + c.Name
		}
		if !meetsClients {
			continue
		}
		for _, r := range c.Rules {
			rule := firewallRule{chain: name}
			rule.readExpressions(r.Exprs)
			f.rules = append(f.rules, rule)
		}
	}
}

func (r *firewallRule) readExpressions(all []expr.Any) {
	values := map[uint32][]byte{} // by register
	for i, e := range all {
		switch e := e.(type) {
		case *expr.Immediate:
			values[e.Register] = e.Data
		case *expr.Cmp:
			if i > 0 && e.Op == expr.CmpOpEq && loadsDestinationPort(all[i-1]) {
				r.port = portOf(e.Data)
			}
		case *expr.NAT:
			if e.Type == expr.NATTypeDestNAT {
				r.newAddress, _ = netip.AddrFromSlice(values[e.RegAddrMin])
				r.newPort = portOf(values[e.RegProtoMin])
			}
		case *expr.Connlimit:
			r.limitsConnections = true
		case *expr.Dynset:
			r.readExpressions(e.Exprs)
		case *expr.Fib:
			r.checksReversePath = r.checksReversePath || e.FlagSADDR && e.FlagIIF
		case *expr.Match:
			r.checksReversePath = r.checksReversePath || e.Name == "rpfilter"
			r.limitsConnections = r.limitsConnections || e.Name == "connlimit"
			if tcp, isTCP := e.Info.(*xt.Tcp); isTCP && tcp.InvFlags == 0 && tcp.DstPorts[0] == tcp.DstPorts[1] {
				r.port = tcp.DstPorts[0]
			}
		case *expr.Target:
			if to, isNAT := e.Info.(*xt.NatRange2); isNAT && e.Name == "DNAT" {
				r.newAddress, _ = netip.AddrFromSlice(to.MinIP)
				r.newPort = to.MinPort
			}
		}
	}
}

// choosesRandomPort reports whether an expression masquerades a connection with a random source port.
func choosesRandomPort(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.Masq:
		return e.Random || e.FullyRandom
	case *expr.Target:
		ranges, hasRanges := e.Info.(*xt.NatIPv4MultiRangeCompat)
		return hasRanges && e.Name == "MASQUERADE" && len(*ranges) > 0 && (*ranges)[0].Flags&uint(xt.NatRangeProtoRandomAll) != 0
	}
	return false
}

func loadsDestinationPort(e expr.Any) bool {
	load, isLoad := e.(*expr.Payload)
	return isLoad && load.Base == expr.PayloadBaseTransportHeader && load.Offset == 2
}

// portOf returns the port in a register, or 0 if the register does not hold a port.
func portOf(value []byte) uint16 {
	if len(value) != 2 {
		return 0
	}
	return binary.BigEndian.Uint16(value)
}

// readLegacy reads the rules of iptables-legacy, if a file in /proc/net shows that it has tables.
func (f *firewallState) readLegacy(program, file string) {
	tables, _ := os.ReadFile("/proc/thread-self/net/" + file)
	if len(tables) == 0 {
		return
	}
	f.hasNAT = f.hasNAT || slices.Contains(strings.Fields(string(tables)), "nat")
	f.readSaved(program)
}

// readSaved reads the rules that the save command of an iptables-legacy program prints.
func (f *firewallState) readSaved(program string) {
	saved, err := exec.Command(program + "-save").Output()
	f.recordUnread("the rules of "+program, err)
	for line := range strings.Lines(string(saved)) {
		f.clamps.readLegacy(line, program)
		if rule, meetsClients := parseLegacy(line); meetsClients {
			rule.chain += " of " + program
			f.rules = append(f.rules, rule)
		}
	}
}

// parseLegacy reads a line of iptables-save, such as "-A INPUT -p tcp -m tcp --dport 80 -m connlimit ...".
func parseLegacy(line string) (r firewallRule, meetsClients bool) {
	words := strings.Fields(line)
	for i := 1; i < len(words); i++ {
		isNegated := i > 1 && words[i-2] == "!"
		switch option, value := words[i-1], words[i]; {
		case option == "-A" && i == 1:
			r.chain = value
		case option == "-m" && value == "connlimit":
			r.limitsConnections = true
		case option == "-m" && value == "rpfilter":
			r.checksReversePath = true
		case option == "--dport" && !isNegated:
			if port, err := strconv.ParseUint(value, 10, 16); err == nil {
				r.port = uint16(port)
			}
		case option == "--to-destination":
			r.newAddress, _ = netip.ParseAddr(value)
			if to, err := netip.ParseAddrPort(value); err == nil {
				r.newAddress = to.Addr()
				r.newPort = to.Port()
			}
		}
	}
	return r, !slices.Contains([]string{"", "FORWARD", "OUTPUT", "POSTROUTING"}, r.chain)
}
