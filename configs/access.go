package configs

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file reads the keys that say who may use a service: allow, deny and maxrate_per_client.

// AddressSet is a sorted list of prefixes that do not overlap.
type AddressSet []netip.Prefix

// NewAddressSet returns the union of prefixes without host bits. It reuses their slice.
func NewAddressSet(all []netip.Prefix) AddressSet {
	slices.SortFunc(all, netip.Prefix.Compare) // a prefix comes before those that it contains
	set := all[:0]
	for _, p := range all {
		if len(set) == 0 || !set[len(set)-1].Overlaps(p) {
			set = append(set, p)
		}
	}
	return set
}

// Contains reports whether an address is in the set.
func (s AddressSet) Contains(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	i, isFirst := slices.BinarySearchFunc(s, a, func(p netip.Prefix, a netip.Addr) int { return p.Addr().Compare(a) })
	return isFirst || i > 0 && s[i-1].Contains(a)
}

// AccessLists are the keys allow and deny of a service, with the content of their files.
type AccessLists struct {
	HasAllow    bool // an empty Allow then admits nobody
	Allow, Deny AddressSet
}

// Admits reports whether the lists let a client use the service.
func (l AccessLists) Admits(client netip.Addr) bool {
	return !l.Deny.Contains(client) && (!l.HasAllow || l.Allow.Contains(client))
}

// MayRefuse reports whether the lists refuse any address.
func (l AccessLists) MayRefuse() bool { return l.HasAllow || len(l.Deny) > 0 }

// Rate is a number of new connections in a period. The zero value means no limit.
type Rate struct {
	Count  int
	Period time.Duration
}

var ratePeriods = map[string]time.Duration{"s": time.Second, "m": time.Minute, "h": time.Hour}

const maxRateCount = 1_000_000

func parseRate(s string) (any, error) {
	number, unit, _ := strings.Cut(s, "/")
	count, err := strconv.Atoi(number)
	if err != nil || count < 1 || count > maxRateCount || ratePeriods[unit] == 0 {
		return nil, errFormat
	}
	return Rate{count, ratePeriods[unit]}, nil
}

// String formats a rate as in the file.
func (r Rate) String() string {
	for unit, period := range ratePeriods {
		if period == r.Period {
			return fmt.Sprintf("%d/%s", r.Count, unit)
		}
	}
	return "unlimited"
}

// JudgesSYNs reports whether the gateway's nftables table decides who may use the service. With accept_proxy, only the worker learns the
// client's address.
func (s *Service) JudgesSYNs() bool {
	return !s.AcceptsProxy() && (s.Access.MayRefuse() || s.MaxRatePerClient.Count > 0)
}

// GuardedPorts returns the ports of the services that the data plane must not serve without the verdict of the nftables table.
func (c *Config) GuardedPorts() (ports []PortRange) {
	for _, s := range c.Services() {
		if s.JudgesSYNs() && !s.HasTermination() {
			ports = append(ports, s.Ports...)
		}
	}
	return ports
}

// AccessNote describes who may use the service. It is empty if everybody may.
func (s *Service) AccessNote() string {
	var parts []string
	if len(s.Allow) > 0 {
		parts = append(parts, "admits only the clients in allow ("+describeList(s.Allow, s.Access.Allow)+")")
	}
	if len(s.Deny) > 0 {
		parts = append(parts, "refuses the clients in deny ("+describeList(s.Deny, s.Access.Deny)+")")
	}
	if s.MaxRatePerClient.Count > 0 {
		parts = append(parts, fmt.Sprintf("limits each address to %v new connections", s.MaxRatePerClient))
	}
	return strings.Join(parts, "; ")
}

func describeList(entries []string, set AddressSet) string {
	ip4 := 0
	for ip4 < len(set) && set[ip4].Addr().Is4() {
		ip4++
	}
	text := fmt.Sprintf("prefixes: %d for IPv4, %d for IPv6", ip4, len(set)-ip4)
	if files := slices.DeleteFunc(slices.Clone(entries), func(e string) bool { return !isListFile(e) }); len(files) > 0 {
		text += "; files: " + strings.Join(files, ", ")
	}
	return text
}

func isListFile(entry string) bool { return entry != "" && isPath(entry) }

func isListEntry(entry string) bool { return isListFile(entry) || parseClients(entry).IsValid() }

// parseClients parses an address or a prefix, and returns the invalid prefix for other text. Like HAProxy, it ignores host bits and
// accepts a mask such as /255.255.0.0. It converts IPv4-mapped addresses, because no packet has them.
func parseClients(text string) netip.Prefix {
	host, length, hasLength := strings.Cut(text, "/")
	address, err := netip.ParseAddr(host)
	if err != nil || address.Zone() != "" {
		return netip.Prefix{}
	}
	p := netip.PrefixFrom(address, address.BitLen())
	if strings.Contains(length, ".") && address.Is4() {
		mask, _ := netip.ParseAddr(length)
		ones, size := net.IPMask(mask.AsSlice()).Size()
		if size != address.BitLen() {
			return netip.Prefix{}
		}
		p = netip.PrefixFrom(address, ones)
	} else if hasLength {
		p, _ = netip.ParsePrefix(text)
	}
	if p.IsValid() && address.Is4In6() {
		p = netip.PrefixFrom(address.Unmap(), p.Bits()-96)
	}
	return p.Masked()
}

// readClients reads a file with an address or a prefix on each line. A # begins a comment.
func readClients(path string) (all []netip.Prefix, err error) {
	text, err := ReadText(path)
	if err != nil {
		return nil, err
	}
	number := 0
	for line := range strings.Lines(string(text)) {
		number++
		entry, comment, _ := strings.Cut(line, "#")
		if strings.Contains(strings.TrimSpace(comment), "\r") { // the comment would hide the entries after it
			return nil, fmt.Errorf("%s:%d: a line ends with CR alone; save the file with LF or CRLF", path, number)
		}
		if entry = strings.TrimSpace(entry); entry == "" {
			continue
		}
		p := parseClients(entry)
		if !p.IsValid() {
			return nil, fmt.Errorf("%s:%d: expected one IP address, or one prefix such as 10.9.0.0/24", path, number)
		}
		all = append(all, p)
	}
	return all, nil
}

// accessLists fills in the services' Access. Without HostChecks.Files, and on a witness, the lists are missing the content of their files.
func (r *ruleChecker) accessLists(services []serviceInFile) {
	known := map[string]AddressSet{} // many services may share a large file
	read := func(key string, entries []string) AddressSet {
		id := strings.Join(entries, "\n")
		if _, isKnown := known[id]; !isKnown {
			known[id] = r.addressSet(key, entries)
		}
		return known[id]
	}
	for _, s := range services {
		s.Access = AccessLists{HasAllow: r.has(s, "allow"), Allow: read(s.path+".allow", s.Allow), Deny: read(s.path+".deny", s.Deny)}
		switch {
		case s.Access.HasAllow && len(s.Allow) == 0:
			r.at(s.path+".allow", "is empty, so nobody could use the service; list the clients, or remove the key to admit everybody")
		case s.Access.HasAllow && len(s.Access.Allow) == 0 && r.readsLists():
			r.warnings = append(r.warnings, fmt.Sprintf("service %s admits nobody, because the files of allow list no address", s.Name))
		}
	}
}

func (r *ruleChecker) readsLists() bool { return r.host.Files && r.c.Node.Role != RoleWitness }

func (r *ruleChecker) addressSet(key string, entries []string) AddressSet {
	var all []netip.Prefix
	for i, entry := range entries {
		if !isListFile(entry) {
			all = append(all, parseClients(entry))
		} else if r.readsLists() {
			listed, err := readClients(entry)
			if err != nil {
				r.at(fmt.Sprintf("%s[%d]", key, i), "%v", err)
			}
			all = append(all, listed...)
		}
	}
	return NewAddressSet(all)
}
