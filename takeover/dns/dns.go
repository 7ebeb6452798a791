// Package dns looks up host names, and never returns half an answer.
//
// A lookup consists of one query for each IP version and search domain. By default, Go's resolver skips the queries that fail. A short
// outage of the name server could then move a server to IPv6, or to a machine of the same name in the next search domain.
package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
)

// strictResolver fails if a query times out, or is answered with SERVFAIL. Tests set its Dial function.
var strictResolver = &net.Resolver{PreferGo: true, StrictErrors: true}

// Host is a host name that is looked up repeatedly. Only one goroutine may use it at a time.
type Host struct {
	Name    string
	hasIPv6 bool // the last answer had an IPv6 address
}

// LookUp returns the host's addresses in ascending order, so IPv4 comes first and all gateways choose alike. If the name server says
// that there are none, it returns an empty list. An error means that nothing is known.
func (h *Host) LookUp(ctx context.Context) ([]netip.Addr, error) {
	found, err := h.query(ctx, "ip")
	switch {
	case err != nil && !h.hasIPv6: // some name servers fail every query for IPv6 (RFC 4074)
		if onlyIPv4, _ := h.query(ctx, "ip4"); len(onlyIPv4) > 0 {
			return onlyIPv4, nil
		}
	case len(found) > 0 && found[0].Is6(): // even the strict resolver skips a query that the name server refuses
		var onlyIPv4 []netip.Addr
		if onlyIPv4, err = h.query(ctx, "ip4"); len(onlyIPv4) > 0 { // it has recovered, or these belong to a later search domain
			found, err = h.query(ctx, "ip")
		}
	}
	if err != nil {
		return nil, err
	}
	h.hasIPv6 = slices.ContainsFunc(found, netip.Addr.Is6)
	return found, nil
}

// query looks up the addresses of a network: "ip" or "ip4".
func (h *Host) query(ctx context.Context, network string) ([]netip.Addr, error) {
	found, err := strictResolver.LookupNetIP(ctx, network, h.Name)
	_, hasOnlyOtherVersion := errors.AsType[*net.AddrError](err) // in /etc/hosts
	if failure, ok := errors.AsType[*net.DNSError](err); ok && failure.IsNotFound || hasOnlyOtherVersion {
		return nil, nil
	}
	for i, address := range found {
		found[i] = address.Unmap()
	}
	slices.SortFunc(found, netip.Addr.Compare)
	return found, err
}
