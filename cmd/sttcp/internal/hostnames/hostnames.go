// Package hostnames resolves the servers that the configuration specifies by host name.
//
// A Resolver queries the host's resolver in the background. An AddressSelector decides from its answers which address each server has.
package hostnames

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"sttcp/configs"
	"sttcp/takeover/clock"
)

// DNSAnswers maps host names to their addresses. An empty list means that the name server has no address for the name. A missing entry
// means that the lookup failed.
type DNSAnswers map[string][]netip.Addr

// isOfOtherName reports whether any host name other than name resolves to address.
func (n DNSAnswers) isOfOtherName(address netip.Addr, name string) bool {
	for other, addresses := range n {
		if other != name && slices.Contains(addresses, address) {
			return true
		}
	}
	return false
}

// nameOf returns the host name in a key of configs.ResolvedAddresses.
func nameOf(key string) string {
	name, _ := configs.SplitAddressKey(key)
	return name
}

// addressesOf returns the addresses that the servers with a host name have, sorted.
func addressesOf(name string, all configs.ResolvedAddresses) (found []netip.Addr) {
	for key, address := range all {
		if nameOf(key) == name {
			found = append(found, address)
		}
	}
	slices.SortFunc(found, netip.Addr.Compare)
	return found
}

// offer sets chosen[key] to the first usable candidate, unless the key already has an address.
func offer(cfg *configs.Config, chosen configs.ResolvedAddresses, key string, candidates ...netip.Addr) {
	for _, address := range candidates {
		if !chosen[key].IsValid() && cfg.CanUse(key, address, chosen) {
			chosen[key] = address
		}
	}
}

// Choose assigns addresses to the servers that have host names. A server keeps its current address while its name still
// resolves to that address. It also keeps the address if its name has no usable answer, unless another name has taken the
// address over.
func Choose(cfg *configs.Config, current configs.ResolvedAddresses, answers DNSAnswers) configs.ResolvedAddresses {
	current = withInherited(cfg, current)
	chosen := configs.ResolvedAddresses{}
	all := cfg.AddressKeys()
	for _, key := range all {
		if slices.Contains(answers[nameOf(key)], current[key]) {
			offer(cfg, chosen, key, current[key])
		}
	}
	for _, key := range all {
		offer(cfg, chosen, key, answers[nameOf(key)]...)
	}
	confirmed := maps.Clone(chosen)
	for _, key := range all {
		if chosen[key].IsValid() || len(addressesOf(nameOf(key), confirmed)) > 0 { // a name may have fewer addresses than replicas
			continue
		}
		_, isDenied := answers[nameOf(key)]
		// If the lookup merely failed, another name that already had this address may be an alias, and has not taken it away.
		hasTakenIt := func(other string) bool {
			return confirmed[other] == current[key] && (isDenied || current[other] != current[key])
		}
		if !slices.ContainsFunc(all, hasTakenIt) {
			offer(cfg, chosen, key, current[key])
		}
	}
	return chosen
}

// withInherited returns a copy of current, in which each server without an address gets an address that is already known for its host name.
// This way, a reload that renames or adds replicas keeps using the same machines, even if the name server is down.
func withInherited(cfg *configs.Config, current configs.ResolvedAddresses) configs.ResolvedAddresses {
	all := configs.ResolvedAddresses{}
	maps.Copy(all, current)
	for _, key := range cfg.AddressKeys() {
		if !all[key].IsValid() {
			offer(cfg, all, key, addressesOf(nameOf(key), current)...)
		}
	}
	return all
}

// Some name servers return one of several addresses in turn, which would change a server's address at every lookup. A name is considered
// rotating once an earlier address has reappeared minReturns times, each time within rotationTime.
const (
	rotationTime = 30 * time.Second
	minReturns   = 2
)

// AddressSelector decides which addresses the servers of a running node have. It does no I/O and reads no clock. The zero value is ready to
// use. It can be encoded as JSON, so that the next daemon can continue with it.
type AddressSelector struct {
	Addresses configs.ResolvedAddresses // the result of the last Step
	Histories map[string]answerHistory  // by name
}

// answerHistory records the recent answers for a name.
type answerHistory struct {
	Last       []netip.Addr
	SeenAt     map[netip.Addr]clock.Time
	Returns    int // how often an address has disappeared and come back
	ReturnedAt clock.Time
}

// with returns the history after another answer.
func (h answerHistory) with(now time.Time, answer []netip.Addr) answerHistory {
	next := answerHistory{Last: answer, SeenAt: map[netip.Addr]clock.Time{}}
	if now.Sub(h.ReturnedAt.Time) < rotationTime {
		next.Returns = h.Returns
		next.ReturnedAt = h.ReturnedAt
	}
	for address, at := range h.SeenAt {
		if now.Sub(at.Time) < rotationTime {
			next.SeenAt[address] = at
		}
	}
	hasReturned := func(address netip.Addr) bool {
		return !next.SeenAt[address].IsZero() && !slices.Contains(h.Last, address)
	}
	if slices.ContainsFunc(answer, hasReturned) {
		next.Returns = min(next.Returns+1, minReturns)
		next.ReturnedAt = clock.Of(now)
	}
	for _, address := range answer {
		next.SeenAt[address] = clock.Of(now)
	}
	return next
}

// rotatesOver reports whether the name is rotating, and has resolved to address within rotationTime.
func (h answerHistory) rotatesOver(address netip.Addr) bool {
	return h.Returns >= minReturns && !h.SeenAt[address].IsZero()
}

// Step replaces s.Addresses with a new map, based on the latest answers. isFailing holds the addresses that fail their health checks. A
// changed answer normally takes effect immediately. However, a healthy server with a rotating name keeps its address, unless another name
// now resolves to that address.
func (s *AddressSelector) Step(now time.Time, cfg *configs.Config, answers DNSAnswers, isFailing map[netip.Addr]bool) {
	histories := map[string]answerHistory{}
	withHeld := maps.Clone(answers)
	for _, name := range cfg.HostNames() {
		histories[name] = s.Histories[name]
		if len(answers[name]) == 0 {
			continue
		}
		histories[name] = histories[name].with(now, answers[name])
		for _, current := range addressesOf(name, s.Addresses) {
			if histories[name].rotatesOver(current) && !isFailing[current] && !answers.isOfOtherName(current, name) {
				withHeld[name] = append(slices.Clone(withHeld[name]), current)
			}
		}
	}
	s.Histories = histories
	s.Addresses = Choose(cfg, s.Addresses, withHeld)
}

// IsNew reports whether name was not in the configuration at the last Step.
func (s *AddressSelector) IsNew(name string) bool {
	_, isKnown := s.Histories[name]
	return !isKnown
}
