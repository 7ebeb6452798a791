package servers

import (
	"iter"
	"net/netip"
	"slices"
)

// Merge joins the encoded memories of several leases, after an edit has given their servers to one virtual IP. Each memory comes
// with the IP addresses that its lease has covered, and the newest memory comes first. If a memory is not valid, Merge returns
// that memory, so that its reader reports the error.
func Merge(memories iter.Seq2[[]string, []byte]) []byte {
	var merged Memory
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

// hasServerIn reports whether a stateful service of the group has a server at one of some IP addresses.
func (d Decisions) hasServerIn(addresses []string) bool {
	isListed := func(a netip.Addr) bool { return slices.Contains(addresses, a.String()) }
	for _, v := range d.servicesThatAre(true) {
		for _, at := range d.Services[v].Programs {
			if slices.ContainsFunc(at.Addresses, isListed) {
				return true
			}
		}
	}
	return false
}

// describes reports whether the memory has a version of one of a group's stateful services.
func (m Memory) describes(d Decisions) bool {
	return slices.ContainsFunc(d.servicesThatAre(true), func(v int) bool {
		known, _ := m.find(d.Services[v])
		return known.Stateful
	})
}
