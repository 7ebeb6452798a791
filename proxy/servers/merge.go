package servers

import (
	"iter"
	"net/netip"
	"slices"
)

// Merge combines the encoded states (memories) of several leases, after an edit has moved their servers to one
// virtual IP. memories yields them newest first, each with the server addresses that its lease covered. If a memory is invalid,
// Merge returns that memory unchanged, so that the error surfaces in Decode.
func Merge(memories iter.Seq2[[]string, []byte]) []byte {
	var merged PersistentState
	for covered, encoded := range memories {
		m, err := Decode(encoded)
		if err != nil {
			return encoded
		}
		isObsolete := func(d Decisions) bool { return !d.hasServerIn(covered) || merged.describes(d) }
		merged.Groups = append(merged.Groups, slices.DeleteFunc(m.Groups, isObsolete)...)
	}
	encoded, _ := merged.Encode() // cannot fail, because all parts come from JSON
	return encoded
}

// hasServerIn reports whether a stateful service of the group has a server at any of the given IP addresses.
func (d Decisions) hasServerIn(addresses []string) bool {
	isListed := func(a netip.Addr) bool { return slices.Contains(addresses, a.String()) }
	for _, svc := range d.servicesThatAre(true) {
		for _, at := range d.Services[svc].Programs {
			if slices.ContainsFunc(at.Addresses, isListed) {
				return true
			}
		}
	}
	return false
}

// describes reports whether ps already has decisions for any stateful service of d.
func (ps PersistentState) describes(d Decisions) bool {
	return slices.ContainsFunc(d.servicesThatAre(true), func(svc int) bool {
		known, _ := ps.find(d.Services[svc])
		return known.Stateful
	})
}
