package configs

import (
	"bytes"
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sort"
	"strings"
)

// This file reads the entries of allow, deny and exempt, and their files.

// AddressList contains prefixes of one IP version, as sorted ranges that do not overlap. It is never empty. It is compact, because a daemon
// passes millions of prefixes to its successor.
type AddressList struct {
	AddressLen int    // 4 or 16
	Bounds     []byte // the first and the last address of each range
}

// NewAddressLists returns the union of prefixes without host bits, as a list for each IP version that occurs. It reorders them.
func NewAddressLists(all []netip.Prefix) (lists []*AddressList) {
	// A prefix comes before those that it contains. Prefix.Compare has the same order, but takes twice as long.
	slices.SortFunc(all, func(a, b netip.Prefix) int { return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits()) })
	var previous netip.Prefix
	for _, p := range all {
		if previous.Overlaps(p) {
			continue
		}
		if p.Addr().BitLen() != previous.Addr().BitLen() {
			lists = append(lists, &AddressList{AddressLen: p.Addr().BitLen() / 8})
		}
		lists[len(lists)-1].add(p)
		previous = p
	}
	return lists
}

func (l *AddressList) add(p netip.Prefix) {
	address := p.Addr().AsSlice()
	l.Bounds = append(l.Bounds, address...)
	for i, b := range address {
		l.Bounds = append(l.Bounds, b|0xff>>max(0, p.Bits()-8*i))
	}
}

// Len returns the number of ranges.
func (l *AddressList) Len() int { return len(l.Bounds) / (2 * l.AddressLen) }

// IsIPv4 reports whether the list's addresses are IPv4 addresses.
func (l *AddressList) IsIPv4() bool { return l.AddressLen == net.IPv4len }

// Range returns the bounds of range i.
func (l *AddressList) Range(i int) (first, last netip.Addr) {
	bounds := l.Bounds[2*l.AddressLen*i:]
	first, _ = netip.AddrFromSlice(bounds[:l.AddressLen])
	last, _ = netip.AddrFromSlice(bounds[l.AddressLen : 2*l.AddressLen])
	return first, last
}

// endOfOverlap returns the last address of a listed range that overlaps the given range, or the invalid address if there is none.
func endOfOverlap(lists []*AddressList, from, to netip.Addr) netip.Addr {
	for _, l := range lists {
		i := sort.Search(l.Len()-1, func(i int) bool {
			_, last := l.Range(i)
			return !last.Less(from)
		})
		if first, last := l.Range(i); !last.Less(from) && !to.Less(first) {
			return last
		}
	}
	return netip.Addr{}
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

// maxListSize is the limit for the file of a list, in bytes. That is about two million addresses.
const maxListSize = 32 << 20

// readClients reads a file with an address or a prefix on each line. A # begins a comment.
func readClients(path string) (all []netip.Prefix, err error) {
	text, err := readText(path, maxListSize)
	if err != nil {
		return nil, err
	}
	all = make([]netip.Prefix, 0, min(bytes.Count(text, []byte("\n"))+1, len(text)/len("1.2.3.4")))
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
