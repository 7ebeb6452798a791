package configs

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// TrustedProxies are the addresses of the load balancers in front of a service. The gateway trusts the client addresses that they report.
// With accept_proxy, each of their connections begins with a PROXY header, and the service refuses all other peers.
type TrustedProxies []netip.Prefix

// balancersByWord maps the keywords that may replace the list to their values.
var balancersByWord = map[string]any{
	"true":  TrustedProxies{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")},
	"false": nil,
}

// Contains reports whether a peer is among the balancers.
func (t TrustedProxies) Contains(peer netip.Addr) bool {
	return slices.ContainsFunc(t, func(p netip.Prefix) bool { return p.Contains(peer.WithZone("")) })
}

// AcceptsProxy reports whether the service's connections begin with the PROXY header of an upstream load balancer.
func (s *Service) AcceptsProxy() bool { return len(s.AcceptProxy) > 0 }

// parsePeerPrefix accepts an address or a prefix.
func parsePeerPrefix(s string) (any, error) {
	if !strings.Contains(s, "/") {
		parsed, err := parseAddress(s)
		if err != nil {
			return nil, errFormat
		}
		address := parsed.(netip.Addr)
		return netip.PrefixFrom(address, address.BitLen()), nil
	}
	p, err := netip.ParsePrefix(s)
	switch {
	case err != nil || p.Addr().Is4In6():
		return nil, errFormat
	case p != p.Masked():
		return nil, fmt.Errorf("the gateway trusts each address of a prefix; write %s, or %s alone", p.Masked(), p.Addr())
	}
	return p, nil
}

// balancers checks that the service's other keys are compatible with accept_proxy.
func (r *ruleChecker) balancers(s serviceInFile) {
	if !s.AcceptsProxy() {
		return
	}
	if s.IsFTP() {
		r.at(s.path+".accept_proxy", "is not possible with FTP, whose transfers need additional connections; "+
			"let the clients connect to the gateway itself, or use SFTP with ssh; if this is not FTP, set protocol: tcp")
	}
	trustsAll := slices.ContainsFunc(s.AcceptProxy, func(p netip.Prefix) bool { return p.Bits() == 0 })
	if trustsAll && s.Source == SourceClient {
		r.at(s.path+".accept_proxy", "lets any peer choose the source address of the gateway's packets, because the service has "+
			"source: client; list the balancers, such as accept_proxy: [10.9.0.8/30], or use proxy_protocol instead of source")
	}
}
