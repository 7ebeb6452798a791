// Package names finds the addresses of the servers that the configuration gives by host name.
//
// A Resolver asks the host's resolver in the background. A Watcher decides from its answers which address each server has.
package names

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"sttcp/configs"
)

// Answers contains the addresses of each name. They are empty if the name server says that there are none. Answers lacks the
// names whose lookup has failed.
type Answers map[string][]netip.Addr

// isOfOtherName reports whether another name than the given one has an address.
func (a Answers) isOfOtherName(address netip.Addr, name string) bool {
	for other, addresses := range a {
		if other != name && slices.Contains(addresses, address) {
			return true
		}
	}
	return false
}

// Choose returns an address for each name that has a usable one. A name keeps its current address if the answers contain
// it. It also keeps it if they offer no other one, unless the address has gone to another name.
func Choose(cfg *configs.Config, current configs.Addresses, answers Answers) configs.Addresses {
	chosen := configs.Addresses{}
	offer := func(name string, candidates ...netip.Addr) {
		for _, address := range candidates {
			if !chosen[name].IsValid() && cfg.CanUse(name, address, chosen) {
				chosen[name] = address
			}
		}
	}
	all := cfg.HostNames()
	for _, name := range all {
		if slices.Contains(answers[name], current[name]) {
			offer(name, current[name])
		}
	}
	for _, name := range all {
		offer(name, answers[name]...)
	}
	confirmed := maps.Clone(chosen)
	for _, name := range all {
		_, isDenied := answers[name]
		// If the lookup has only failed, a name that had the address too may be an alias.
		hasTakenIt := func(other string) bool {
			return confirmed[other] == current[name] && (isDenied || current[other] != current[name])
		}
		if !chosen[name].IsValid() && !slices.ContainsFunc(all, hasTakenIt) {
			offer(name, current[name])
		}
	}
	return chosen
}

// Some name servers hand out one of several addresses in turn, which would move a server at each lookup. A name rotates if
// an address has returned to it minReturns times, each within rotationTime.
const (
	rotationTime = 30 * time.Second
	minReturns   = 2
)

// Watcher decides which addresses the servers of a running node have. It has no I/O and no clock. The zero value knows nothing. It
// can be encoded as JSON, so that the next daemon continues with it.
type Watcher struct {
	Addresses configs.Addresses  // the result of the last Step
	Histories map[string]history // by name
}

// history is what the recent answers for a name have been.
type history struct {
	Last       []netip.Addr
	SeenAt     map[netip.Addr]time.Time
	Returns    int // of addresses that an answer in between has lacked
	ReturnedAt time.Time
}

// with returns the history after a further answer.
func (h history) with(now time.Time, answer []netip.Addr) history {
	next := history{Last: answer, SeenAt: map[netip.Addr]time.Time{}}
	if now.Sub(h.ReturnedAt) < rotationTime {
		next.Returns = h.Returns
		next.ReturnedAt = h.ReturnedAt
	}
	for address, at := range h.SeenAt {
		if now.Sub(at) < rotationTime {
			next.SeenAt[address] = at
		}
	}
	hasReturned := func(address netip.Addr) bool {
		return !next.SeenAt[address].IsZero() && !slices.Contains(h.Last, address)
	}
	if slices.ContainsFunc(answer, hasReturned) {
		next.Returns = min(next.Returns+1, minReturns)
		next.ReturnedAt = now
	}
	for _, address := range answer {
		next.SeenAt[address] = now
	}
	return next
}

// rotatesOver reports whether the name rotates, and has had an address in this time.
func (h history) rotatesOver(address netip.Addr) bool {
	return h.Returns >= minReturns && !h.SeenAt[address].IsZero()
}

// Step takes the latest answers, and the names that have a server which fails its checks. It sets Addresses to a new map. A server
// moves at once, unless its name rotates, it passes its checks, and no other name has its address.
func (w *Watcher) Step(now time.Time, cfg *configs.Config, answers Answers, isFailing map[string]bool) {
	histories := map[string]history{}
	withHeld := maps.Clone(answers)
	for _, name := range cfg.HostNames() {
		histories[name] = w.Histories[name]
		if len(answers[name]) == 0 {
			continue
		}
		histories[name] = histories[name].with(now, answers[name])
		current := w.Addresses[name]
		if histories[name].rotatesOver(current) && !isFailing[name] && !answers.isOfOtherName(current, name) {
			withHeld[name] = append(slices.Clone(answers[name]), current)
		}
	}
	w.Histories = histories
	w.Addresses = Choose(cfg, w.Addresses, withHeld)
}

// IsNew reports whether no step has had a host name.
func (w *Watcher) IsNew(name string) bool {
	_, isKnown := w.Histories[name]
	return !isKnown
}
