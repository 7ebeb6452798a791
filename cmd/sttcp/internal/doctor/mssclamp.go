package doctor

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
)

// mssClampRules contains the firewall rules that clamp the MSS to a fixed value. They affect the data plane only if a client's SYN
// passes them on its way into this host. Rules that clamp to the route's MTU are left out, because the data plane does that
// itself.
type mssClampRules struct {
	rules    []mssClampRule
	entrance []string            // the chains at the prerouting and input hooks
	jumps    map[string][]string // for each chain, the chains that its rules jump to
}

type mssClampRule struct {
	chain string
	mss   uint16
}

// bypassedClamps warns about each MSS clamp in a chain that clients' SYNs do not pass, unless they pass another clamp that is at least as
// low.
func bypassedClamps(h *checkInput) (out []finding) {
	c := &h.firewall().clamps
	met := c.chainsThatSYNsMeet()
	for _, rule := range c.rules {
		replacesIt := func(other mssClampRule) bool { return slices.Contains(met, other.chain) && other.mss <= rule.mss }
		if !slices.ContainsFunc(c.rules, replacesIt) {
			fix := fmt.Sprintf("clamp the clients' SYNs in a prerouting chain too (nftables: tcp flags syn tcp option maxseg size set %d)", rule.mss)
			out = append(out, warn(fix, "chain %s clamps the MSS to %d, but the data plane's packets bypass it", rule.chain, rule.mss))
		}
	}
	return out
}

func (c *mssClampRules) chainsThatSYNsMeet() []string {
	met := slices.Clone(c.entrance)
	for i := 0; i < len(met); i++ {
		for _, next := range c.jumps[met[i]] {
			if !slices.Contains(met, next) {
				met = append(met, next)
			}
		}
	}
	return met
}

// readChain reads a chain of nftables or iptables-nft. name ends with the chain's own name.
func (c *mssClampRules) readChain(chain *nftables.Chain, name string, meetsClients bool, rules []*nftables.Rule) {
	if meetsClients && chain.Hooknum != nil {
		c.entrance = append(c.entrance, name)
	}
	for _, r := range rules {
		for i, e := range r.Exprs {
			if jump, isVerdict := e.(*expr.Verdict); isVerdict && jump.Chain != "" {
				c.jumps[name] = append(c.jumps[name], strings.TrimSuffix(name, chain.Name)+jump.Chain)
			}
			if mss := mssSetBy(r.Exprs[:i+1]); mss != 0 {
				c.rules = append(c.rules, mssClampRule{name, mss})
			}
		}
	}
}

// mssSetBy returns the number to which the last expression sets the MSS, or 0.
func mssSetBy(all []expr.Any) uint16 {
	const (
		optionMSS = 2      // RFC 9293, 3.2
		fromRoute = 0xffff // XT_TCPMSS_CLAMP_PMTU
	)
	switch e := all[len(all)-1].(type) {
	case *expr.Exthdr:
		setsMSS := e.Op == expr.ExthdrOpTcpopt && e.Type == optionMSS && e.SourceRegister != 0
		if !setsMSS || len(all) < 2 {
			return 0
		}
		if value, isNumber := all[len(all)-2].(*expr.Immediate); isNumber && len(value.Data) == 2 {
			return binary.BigEndian.Uint16(value.Data)
		}
	case *expr.Target:
		info, isRaw := e.Info.(*xt.Unknown)
		if e.Name != "TCPMSS" || !isRaw || len(*info) < 2 {
			return 0
		}
		if mss := binary.NativeEndian.Uint16(*info); mss != fromRoute {
			return mss
		}
	}
	return 0
}

// readLegacy reads a line of a program's output, such as "-A FORWARD -p tcp -j TCPMSS --set-mss 1300".
func (c *mssClampRules) readLegacy(line, program string) {
	words := strings.Fields(line)
	if len(words) < 2 || words[0] != "-A" {
		return
	}
	chain := words[1] + " of " + program
	if words[1] == "PREROUTING" || words[1] == "INPUT" {
		c.entrance = append(c.entrance, chain)
	}
	for i := 3; i < len(words); i++ {
		switch option, value := words[i-1], words[i]; option {
		case "-j", "-g":
			c.jumps[chain] = append(c.jumps[chain], value+" of "+program)
		case "--set-mss":
			if mss, err := strconv.ParseUint(value, 10, 16); err == nil {
				c.rules = append(c.rules, mssClampRule{chain, uint16(mss)})
			}
		}
	}
}
