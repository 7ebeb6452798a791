// Package clientnet decides which clients to evict when a shared resource runs out, so that a flood from one address hurts only
// that address. It also records which resources are full.
package clientnet

import (
	"cmp"
	"net/netip"
	"slices"
)

// ID identifies what the limits treat as one client: an IPv4 address or an IPv6 /64, since a single host can use every address
// in its /64.
type ID struct{ netip.Prefix }

// Of returns the client network of a client's address.
func Of(address netip.Addr) ID {
	prefix, _ := address.Prefix(min(address.BitLen(), 64)) // the length is always valid for the address
	return ID{prefix}
}

// String returns an IPv4 address or an IPv6 prefix. It is empty for the zero value.
func (id ID) String() string {
	switch {
	case !id.IsValid():
		return ""
	case id.IsSingleIP():
		return id.Addr().String()
	}
	return id.Prefix.String()
}

// ReserveRatio is the number of units that a client network may hold for each unit that it leaves free.
const ReserveRatio = 32

// MayTake reports whether a client network that already holds `held` units of a resource may take one of the `free` units. The
// more a client network holds, the more it must leave for others (dynamic thresholds; Choudhury and Hahne, 1998). The heaviest
// client network is therefore refused first, nothing has to be taken back, and a proxy that carries all clients can still use
// 97% of the resource.
func MayTake(held, free int) bool { return free > held/ReserveRatio }

// RankedItem is an item in the result of HeaviestFirst.
type RankedItem[Item any] struct {
	Item Item
	Left int // the weight of this item and of its owner's later items
}

// HeaviestFirst sorts items into eviction order. The next item is always the heaviest item of the owner with the largest
// remaining total, so a flood displaces only its own items.
func HeaviestFirst[Item any, Owner comparable](items []Item, ownerOf func(Item) Owner, weightOf func(Item) int) []RankedItem[Item] {
	ranked := make([]RankedItem[Item], 0, len(items))
	sums := map[Owner]int{}
	for _, item := range slices.SortedFunc(slices.Values(items), func(a, b Item) int { return cmp.Compare(weightOf(a), weightOf(b)) }) {
		owner := ownerOf(item)
		sums[owner] += weightOf(item)
		ranked = append(ranked, RankedItem[Item]{item, sums[owner]})
	}
	slices.SortFunc(ranked, func(a, b RankedItem[Item]) int { return cmp.Compare(b.Left, a.Left) })
	return ranked
}
