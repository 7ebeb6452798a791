package datapath

import (
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"

	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/clock"
)

// This file manages the source ports of legs. The data plane picks the port of each new leg (ports.h). The daemon creates and
// removes the maps that it picks from, and reserves the ports of connections that other gateways have replicated.
//
//   - A port range is the array of ports of one source address. Each is an eBPF map of its own, inside the map `banks`, and is
//     pinned so that the next daemon can open it.
//   - A pool lists the source addresses from which a server can be reached.
//   - A port's owner is the slot of the connection that took it last, stored as slot+1 so that 0 means none. It is not cleared
//     when the connection ends: the port is free once that slot no longer uses it.

const (
	portRangePorts = uint32(planeConstantC_RANGE_PORTS)
	// A port range that no pool lists stays for portRangeKeptFor after its last established connection, for handshakes and closes.
	portRangeKeptFor = time.Minute
	// needPrecision is the shortest interval between two updates of a port range's neededAt.
	needPrecision = 5 * time.Second
)

// address is an IP address as the key of a map.
type address struct{ Word [4]uint32 }

// portRange holds the ports of one source address.
type portRange struct {
	*planePortRange // memory shared with the data plane

	// neededAt is the last time at which the port range was in a pool or had an established connection. It is saved for the next daemon;
	// see saveNeed.
	neededAt time.Time
	newestAt int64 // ms; when the newest connection of another gateway began; 0: there was none
}

// portAllocator manages the port ranges of source ports. Each port range is pinned separately, because opening an inner map by its ID needs
// CAP_SYS_ADMIN.
type portAllocator struct {
	portRangeMap, poolMap *ebpf.Map
	entries               []tableEntry // the connection table
	perPortRange          uint32       // number of ports that the data plane uses in each port range
	dir                   string
	spec                  *ebpf.MapSpec // the specification of a port range's map
	pinPrefix             string        // contains the ID of the map `banks`, so that no other map adopts these port ranges

	mu         sync.Mutex
	portRanges map[netip.Addr]*portRange
	pools      [][]netip.Addr
}

// ports returns how many ports of each port range the data plane uses.
func (c *Config) ports() uint32 {
	if c.fewerPorts > 0 {
		return c.fewerPorts
	}
	return portRangePorts
}

func (table *portAllocator) pin(a netip.Addr) string {
	return table.pinPrefix + hex.EncodeToString(a.AsSlice())
}

// openPorts opens the port ranges that previous daemons created for the map `banks`.
func openPorts(cfg *Config, objs *planeMaps, spec *ebpf.CollectionSpec) (*portAllocator, error) {
	info, err := objs.Banks.Info()
	if err != nil {
		return nil, fmt.Errorf("open the legs' ports: %w", err)
	}
	id, _ := info.ID() // each supported kernel has it
	table := &portAllocator{
		portRangeMap: objs.Banks, poolMap: objs.Pools, perPortRange: cfg.ports(), dir: cfg.Dir, spec: spec.Maps[planeMapBanks].InnerMap,
		pinPrefix: filepath.Join(cfg.Dir, fmt.Sprintf("bank_%d_", id)), portRanges: map[netip.Addr]*portRange{},
	}
	var key address
	var portRangeID uint32
	all := objs.Banks.Iterate()
	for all.Next(&key, &portRangeID) {
		a := conn.AddrOf(key.Word)
		if table.portRanges[a], err = openPortRange(table.pin(a)); err != nil {
			return nil, fmt.Errorf("open the ports of %v: %w", a, err)
		}
	}
	return table, all.Err()
}

func openPortRange(pin string) (*portRange, error) {
	info, err := os.Stat(pin)
	if err != nil {
		return nil, err
	}
	m, err := ebpf.LoadPinnedMap(pin, nil)
	if err != nil {
		return nil, err
	}
	defer m.Close()
	return mapPortRange(m, clock.At(time.Duration(info.ModTime().UnixNano())))
}

// unpinOtherPortRanges removes leftover pins of port ranges. They remain when an upgrade has replaced the map `banks`, or when a daemon
// was killed while adding or removing a port range.
func (table *portAllocator) unpinOtherPortRanges() error {
	isUsed := map[string]bool{}
	for a := range table.portRanges {
		isUsed[table.pin(a)] = true
	}
	files, err := os.ReadDir(table.dir)
	for _, file := range files {
		if pin := filepath.Join(table.dir, file.Name()); strings.HasPrefix(file.Name(), "bank_") && !isUsed[pin] {
			err = errors.Join(err, os.Remove(pin))
		}
	}
	return err
}

func mapPortRange(m *ebpf.Map, neededAt time.Time) (*portRange, error) {
	shared, err := bpfmap.View[planePortRange](m)
	if err != nil {
		return nil, err
	}
	return &portRange{planePortRange: &shared[0], neededAt: neededAt}, nil
}

// addPortRanges creates the missing port ranges of some addresses. It does so concurrently, because the kernel waits for all CPUs at
// each insertion.
func (table *portAllocator) addPortRanges(addresses []netip.Addr) error {
	table.mu.Lock()
	defer table.mu.Unlock()
	var missing []netip.Addr
	for _, a := range addresses {
		if table.portRanges[a] == nil && !slices.Contains(missing, a) {
			missing = append(missing, a)
		}
	}
	made, errs := make([]*portRange, len(missing)), make([]error, len(missing))
	var making sync.WaitGroup
	for i, a := range missing {
		making.Go(func() { made[i], errs[i] = table.makePortRange(a) })
	}
	making.Wait()
	for i, a := range missing {
		if errs[i] != nil {
			errs[i] = fmt.Errorf("create the port range of %v: %w", a, errs[i])
			continue
		}
		table.portRanges[a] = made[i]
	}
	return errors.Join(errs...)
}

func (table *portAllocator) makePortRange(a netip.Addr) (*portRange, error) {
	m, err := ebpf.NewMap(table.spec)
	if err != nil {
		return nil, err
	}
	defer m.Close()
	if err := m.Pin(table.pin(a)); err != nil {
		return nil, err
	}
	now := time.Now()
	table.saveNeed(a, now)
	if err := table.portRangeMap.Put(address{Word: conn.WordsOf(a)}, m); err != nil {
		return nil, errors.Join(err, m.Unpin())
	}
	return mapPortRange(m, now)
}

// dropUnusedPortRanges removes the port ranges that nothing has needed for portRangeKeptFor. The next daemon frees their memory.
func (table *portAllocator) dropUnusedPortRanges(now time.Time) error {
	table.mu.Lock()
	defer table.mu.Unlock()
	for _, pool := range table.pools {
		for _, a := range pool {
			table.recordNeed(a, now)
		}
	}
	for a, b := range table.portRanges {
		if atomic.LoadUint32(&b.EstablishedCount) > 0 {
			table.recordNeed(a, now)
		}
		if now.Sub(b.neededAt) < portRangeKeptFor {
			continue
		}
		delete(table.portRanges, a)
		if err := errors.Join(table.portRangeMap.Delete(address{Word: conn.WordsOf(a)}), os.Remove(table.pin(a))); err != nil {
			return fmt.Errorf("remove the ports of %v: %w", a, err)
		}
	}
	return nil
}

// recordNeed keeps a port range for another portRangeKeptFor. The caller holds mu.
func (table *portAllocator) recordNeed(a netip.Addr, now time.Time) {
	if b := table.portRanges[a]; now.Sub(b.neededAt).Abs() >= needPrecision {
		b.neededAt = now
		table.saveNeed(a, now)
	}
}

// saveNeed stores a port range's neededAt as the modification time of its pin. That time counts from the boot, so that a step of the
// wall clock does not make the next daemon drop the port range early.
func (table *portAllocator) saveNeed(a netip.Addr, neededAt time.Time) {
	modified := time.Unix(0, int64(clock.ReadingAt(neededAt).SinceBoot))
	_ = os.Chtimes(table.pin(a), modified, modified) // at worst the next daemon drops an unused port range earlier or later
}

// poolKey returns the key of a pool in the data plane's map. It is never 0.
func poolKey(pool []netip.Addr) uint32 { return max(1, crc32.ChecksumIEEE(fmt.Append(nil, pool))) }

// addPools gives the data plane the pools of some services, and their port ranges. It returns the pools by their keys.
func (table *portAllocator) addPools(services map[uint16]Service) (map[uint32]planePool, error) {
	pools := map[uint32][]netip.Addr{}
	for _, s := range services {
		for _, shard := range s.Shards {
			for _, a := range shard.Addresses {
				pool := []netip.Addr{a.Address}
				pools[poolKey(pool)] = pool
			}
		}
		for _, server := range s.Servers {
			if pool := server.pool(); s.Source == SourceVIP {
				pools[poolKey(pool)] = pool
			}
		}
	}
	lists := slices.Collect(maps.Values(pools))
	if err := table.addPortRanges(slices.Concat(lists...)); err != nil {
		return nil, err
	}
	table.mu.Lock()
	table.pools = lists
	table.mu.Unlock()
	added := map[uint32]planePool{}
	for key, addresses := range pools {
		pool := planePool{Count: uint32(len(addresses))}
		for i, a := range addresses {
			pool.Address[i].Word = conn.WordsOf(a)
		}
		if err := table.poolMap.Put(key, pool); err != nil {
			return nil, fmt.Errorf("write source addresses: %w", err)
		}
		added[key] = pool
	}
	return added, nil
}

// keepOnlyPools removes all pools except those that addPools returned.
func (table *portAllocator) keepOnlyPools(pools map[uint32]planePool) error {
	return bpfmap.Replace(table.poolMap, pools)
}

// freeShare returns the fraction of ports without an established connection, in the fullest pool.
func (table *portAllocator) freeShare() float64 {
	table.mu.Lock()
	defer table.mu.Unlock()
	free := 1.0
	for _, pool := range table.pools {
		var established uint32
		for _, a := range pool {
			established += atomic.LoadUint32(&table.portRanges[a].EstablishedCount)
		}
		free = min(free, 1-float64(established)/float64(uint32(len(pool))*table.perPortRange))
	}
	return free
}

// portRangeOf returns the port range of a source address, or nil.
func (table *portAllocator) portRangeOf(source netip.Addr) *portRange {
	table.mu.Lock()
	defer table.mu.Unlock()
	return table.portRanges[source]
}

// sourcePort is a port in a port range.
type sourcePort struct {
	portRange *portRange
	source    netip.AddrPort
}

func (p sourcePort) place() uint32  { return uint32(p.source.Port() - firstPort) }
func (p sourcePort) owner() *uint32 { return &p.portRange.Port[p.place()].Owner }

// mark mirrors mark_port in ports.h.
func (p sourcePort) mark(isEstablished bool) {
	word, bit := &p.portRange.Established[p.place()/wordSlots], bitOf(p.place())
	switch {
	case isEstablished && atomic.OrUint64(word, bit)&bit == 0:
		atomic.AddUint32(&p.portRange.EstablishedCount, 1)
	case !isEstablished && atomic.AndUint64(word, ^bit)&bit != 0:
		atomic.AddUint32(&p.portRange.EstablishedCount, ^uint32(0))
	}
}

// sourceMode infers a connection's source mode from its addresses. The service's setting may have changed since the
// connection was opened.
func (e *tableEntry) sourceMode() SourceMode {
	from, _ := e.RealClientAddrs()
	for l := range e.Server {
		if source, _ := e.End[l].To.AddrPorts(); source == from {
			return SourceClient
		}
	}
	return SourceVIP
}

// sourcesWithPorts returns the distinct source addresses and ports of an entry's legs, omitting those that were not allocated from port
// ranges.
func (e *tableEntry) sourcesWithPorts() (all []netip.AddrPort) {
	for l := range e.Server {
		source, _ := e.End[l].To.AddrPorts()
		if !e.hasFlow(l) && LegPorts.Contains(source.Port()) {
			all = append(all, source)
		}
	}
	return slices.Compact(all)
}

// portsOf returns the ports of an entry's legs, omitting those whose port range does not exist.
func (table *portAllocator) portsOf(e *tableEntry) (all []sourcePort) {
	table.mu.Lock()
	defer table.mu.Unlock()
	for _, source := range e.sourcesWithPorts() {
		if b := table.portRanges[source.Addr()]; b != nil {
			all = append(all, sourcePort{b, source})
		}
	}
	return all
}

// addPortRangesOf creates the missing port ranges of a connection. Another gateway may use addresses that are not in this gateway's pools.
func (table *portAllocator) addPortRangesOf(e *tableEntry) error {
	var addresses []netip.Addr
	for _, source := range e.sourcesWithPorts() {
		addresses = append(addresses, source.Addr())
	}
	return table.addPortRanges(addresses)
}

// otherUser returns the live connection that uses port p in a different slot, or nil. It reads that entry without locking it,
// because the caller may hold another entry's lock.
func (table *portAllocator) otherUser(p sourcePort, slot uint32) *tableEntry {
	owner := atomic.LoadUint32(p.owner()) - 1
	if owner == slot || int(owner) >= len(table.entries) {
		return nil
	}
	if e := &table.entries[owner]; e.IsLive() && slices.Contains(e.sourcesWithPorts(), p.source) {
		return e
	}
	return nil
}

// claim assigns a connection's ports to its slot and saves the last sequence number and timestamp for each port's next user. Replicated
// records can arrive out of order, so a closed connection never takes a port from a live connection.
func (table *portAllocator) claim(slot uint32, e *tableEntry) {
	for _, p := range table.portsOf(e) {
		if !e.IsLive() && table.otherUser(p, slot) != nil {
			continue
		}
		atomic.StoreUint32(p.owner(), slot+1)
		last := &p.portRange.Port[p.place()].Last
		last.Seq = e.LastSeq
		last.Ts = e.LastTs
		p.mark(e.isEstablished())
	}
}

// free releases the ports of a connection that the daemon is about to close or to overwrite.
func (table *portAllocator) free(slot uint32, e *tableEntry) {
	for _, p := range table.portsOf(e) {
		if atomic.LoadUint32(p.owner()) == slot+1 {
			p.mark(false)
		}
	}
}

// avoidAfter moves the search for a free port half a port range away from the port of another gateway's newest connection. If that
// gateway fails, it may have used the following ports for connections that it never replicated, and that the servers still
// have.
func (table *portAllocator) avoidAfter(e *tableEntry) {
	ports := table.portsOf(e)
	table.mu.Lock()
	defer table.mu.Unlock()
	for _, p := range ports {
		const jitter = 1000 // ms; records arrive with different delays
		if age := p.portRange.newestAt - e.OpenedAt; p.portRange.newestAt != 0 && age > jitter {
			continue
		}
		p.portRange.newestAt = e.OpenedAt
		atomic.StoreUint32(&p.portRange.Next, p.place()+table.perPortRange/2)
	}
}

// refill registers the connections in new port ranges, in an upgrade that cannot reuse the previous ones.
func (table *portAllocator) refill(entries *ebpf.Map) (err error) {
	if table.entries, err = bpfmap.View[tableEntry](entries); err != nil {
		return err
	}
	for slot := range table.entries {
		e := &table.entries[slot]
		if err := table.addPortRangesOf(e); err != nil {
			return err
		}
		table.claim(uint32(slot), e)
	}
	return nil
}
