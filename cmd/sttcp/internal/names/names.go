// Package names finds the addresses of the servers that the configuration gives by host name.
//
// A daemon never changes a server's address. When a name has another one, the node repeats its start with the same
// configuration, as at a reload. So all parts treat the new address like one that an operator has written.
package names

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"sttcp/configs"
)

const (
	// Interval is the time between two lookups of all names, and the limit for one.
	Interval = time.Second
	// keepObsolete is how long a healthy server keeps an address that its name no longer has. A name server that hands out
	// one of several addresses in turn would otherwise move the server at each lookup.
	keepObsolete = 30 * time.Second
)

// Answers contains the addresses of each name. It lacks the names whose lookup has failed.
type Answers map[string][]netip.Addr

// Lookup asks the host's resolver for all names of a configuration. It takes at most Interval.
func Lookup(ctx context.Context, cfg *configs.Config) Answers {
	ctx, cancel := context.WithTimeout(ctx, Interval)
	defer cancel()
	answers := Answers{}
	var mu sync.Mutex
	var lookups sync.WaitGroup
	for _, name := range cfg.HostNames() {
		lookups.Go(func() {
			found, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", name) // the server's status says that it has no address
			mu.Lock()
			defer mu.Unlock()
			for _, address := range found {
				answers[name] = append(answers[name], address.Unmap())
			}
			slices.SortFunc(answers[name], netip.Addr.Compare) // IPv4 first, and the same choice on all gateways
		})
	}
	lookups.Wait()
	return answers
}

// Resolve looks up the names of a configuration once, and sets the addresses of its servers.
func Resolve(ctx context.Context, cfg *configs.Config) {
	cfg.SetAddresses(Choose(cfg, nil, Lookup(ctx, cfg)))
}

// Choose returns an address for each name that has a usable one. A name keeps its current address if the answers contain
// it. It also keeps it if they offer no other one, unless another server has it now.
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
	for _, name := range all {
		offer(name, current[name])
	}
	return chosen
}

// Watcher decides when the servers of a running node must get other addresses. It has no I/O and no clock.
type Watcher struct {
	cfg           *configs.Config
	current       configs.Addresses
	obsoleteSince map[string]time.Time // for each name that should have another address
}

// NewWatcher returns the Watcher of a node whose servers have these addresses.
func NewWatcher(cfg *configs.Config, current configs.Addresses) *Watcher {
	return &Watcher{cfg: cfg, current: current, obsoleteSince: map[string]time.Time{}}
}

// Step takes the answers of a lookup, and the names that have a server which fails its checks. It returns the addresses that the
// node must change to, or nil.
func (w *Watcher) Step(now time.Time, answers Answers, isFailing map[string]bool) configs.Addresses {
	chosen := Choose(w.cfg, w.current, answers)
	isDue := false
	for _, name := range w.cfg.HostNames() {
		if chosen[name] == w.current[name] {
			delete(w.obsoleteSince, name)
			continue
		}
		if w.obsoleteSince[name].IsZero() {
			w.obsoleteSince[name] = now
		}
		isDue = isDue || isFailing[name] || now.Sub(w.obsoleteSince[name]) >= keepObsolete
	}
	if !isDue {
		return nil
	}
	return chosen
}
