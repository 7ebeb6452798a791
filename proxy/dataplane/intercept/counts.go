package intercept

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"sttcp/proxy/support/clientnet"
)

// This file reads the counters of the access chains.

// Refused describes the SYNs that the table has refused for one service and reason.
type Refused struct {
	Service string
	Reason  clientnet.Refusal
	Count   uint64
	Client  netip.Addr // the latest one; invalid if the kernel has not recorded any
}

// reported contains the counters that the Interceptor has returned already, by service. The kernel's counters begin at 0 in a new table.
type reported struct {
	refused map[clientnet.Refusal]map[string]uint64
	dropped map[string]uint64
}

func newReported() *reported {
	return &reported{refused: map[clientnet.Refusal]map[string]uint64{}, dropped: map[string]uint64{}}
}

// TakeRefused returns the refusals since the last call.
func (in *Interceptor) TakeRefused() ([]Refused, error) {
	in.table.mu.Lock()
	defer in.table.mu.Unlock()
	return in.table.takeRefused()
}

func (t *table) takeRefused() (all []Refused, err error) {
	if t.reported == nil || !t.access.hasGuards() {
		return nil, nil
	}
	for _, reason := range clientnet.Refusals {
		counts, err := t.access.readCounters(refusalChains[reason])
		if err != nil {
			return all, unless(err, unix.ENOENT) // RestoreTable deals with a missing table
		}
		var examples []example
		for _, s := range t.access.services {
			if before := t.reported.refused[reason][s.name]; counts[s.name] > before {
				if examples == nil {
					examples = readExamples(reason)
				}
				all = append(all, Refused{Service: s.name, Reason: reason, Count: counts[s.name] - before, Client: s.latestOf(examples)})
			}
		}
		t.reported.refused[reason] = counts
	}
	return all, nil
}

// TakeDropped returns the names of the services without termination for which the host has dropped or diverted a SYN since the last call.
// Refusals by the table itself do not count.
func (in *Interceptor) TakeDropped() (services map[string]bool, err error) {
	in.table.mu.Lock()
	defer in.table.mu.Unlock()
	return in.table.takeDropped()
}

func (t *table) takeDropped() (services map[string]bool, err error) {
	if t.reported == nil {
		return nil, errors.New("the nftables table has not been written")
	}
	arrived, err := t.access.readCounters(arrivedSet)
	if err != nil {
		return nil, err
	}
	passed, err := t.access.readCounters(passedSet) // second, so that a SYN between the two calls does not look dropped
	if err != nil {
		return nil, err
	}
	services = map[string]bool{}
	for name, n := range arrived {
		if n > passed[name]+t.reported.dropped[name] {
			t.reported.dropped[name] = n - passed[name]
			services[name] = true
		}
	}
	return services, nil
}

// readCounters returns the counters of the sets with the given name, by service.
func (a accessRules) readCounters(name string) (map[string]uint64, error) {
	byFirstPort := map[netip.AddrPort]uint64{}
	for _, v := range ipVersions {
		elements, err := readSet(name + v.suffix)
		if err != nil {
			return nil, err
		}
		for _, e := range elements {
			if to, _ := v.parseDestination(e.Key); e.Counter != nil {
				byFirstPort[to] = e.Counter.Packets
			}
		}
	}
	counts := map[string]uint64{}
	for _, s := range a.services {
		for _, d := range s.to {
			counts[s.name] += byFirstPort[netip.AddrPortFrom(d.Address, d.Ports.First)]
		}
	}
	return counts, nil
}

func readSet(name string) ([]nftables.SetElement, error) {
	conn, set := new(nftables.Conn), &nftables.Set{Table: newTable(), Name: name}
	elements, err := conn.GetSetElements(set)
	if err != nil && IsTableMissing() { // the library does not wrap the kernel's error
		err = errors.Join(err, unix.ENOENT)
	}
	if err != nil {
		return nil, fmt.Errorf("read nftables set inet %s %s: %w", tableName, name, err)
	}
	return elements, nil
}

// example is a client that was refused recently.
type example struct {
	to      netip.AddrPort
	client  netip.Addr
	element nftables.SetElement
}

// readExamples returns the clients that were refused for a reason, the latest first. The result is not nil.
func readExamples(reason clientnet.Refusal) []example {
	all := []example{}
	for _, v := range ipVersions {
		elements, _ := readSet(examplesSet(reason, v)) // the log can do without an address
		for _, e := range elements {
			to, rest := v.parseDestination(e.Key)
			client, _ := netip.AddrFromSlice(rest)
			all = append(all, example{to, client, e})
		}
	}
	slices.SortFunc(all, func(a, b example) int { return cmp.Compare(b.element.Expires, a.element.Expires) })
	return all
}

// latestOf returns the first of the examples that is a client of this service.
func (s serviceAccess) latestOf(examples []example) netip.Addr {
	for _, e := range examples {
		if slices.ContainsFunc(s.to, func(d Destination) bool { return d.Address == e.to.Addr() && d.Ports.Contains(e.to.Port()) }) {
			return e.client
		}
	}
	return netip.Addr{}
}
