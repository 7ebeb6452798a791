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

// This file keeps the banks and pools of the legs' ports, see ports.h.

const (
	bankPorts = uint32(planeConstantC_BANK_PORTS)
	// A bank that no pool lists stays for bankKeptFor after its last established connection, for handshakes and closes.
	bankKeptFor = time.Minute
	// needPrecision is the shortest interval between two updates of a bank's neededAt.
	needPrecision = 5 * time.Second
)

// address is an IP address as the key of a map.
type address struct{ Word [4]uint32 }

// bank is the ports of one source address.
type bank struct {
	*planeBank // memory shared with the data plane

	// neededAt is the last time at which the bank was in a pool or had an established connection. It is saved for the next
	// daemon, see saveNeed.
	neededAt time.Time
	newestAt int64 // ms; when the newest connection of another gateway began; 0: there was none
}

// portBook manages the banks of source ports. Each bank is pinned separately, because opening an inner map by its ID needs
// CAP_SYS_ADMIN.
type portBook struct {
	bankMap, poolMap *ebpf.Map
	entries          []planeEntry // of the table
	perBank          uint32       // number of ports that the data plane uses in each bank
	dir              string
	spec             *ebpf.MapSpec // of a bank
	pinPrefix        string        // contains the ID of the map `banks`, so that no other one gets these banks

	mu    sync.Mutex
	banks map[netip.Addr]*bank
	pools [][]netip.Addr
}

// ports returns how many ports of each bank the data plane uses.
func (c *Config) ports() uint32 {
	if c.fewerPorts > 0 {
		return c.fewerPorts
	}
	return bankPorts
}

func (book *portBook) pin(a netip.Addr) string {
	return book.pinPrefix + hex.EncodeToString(a.AsSlice())
}

// openPorts opens the banks that former daemons have made for the map `banks`.
func openPorts(cfg *Config, objs *planeMaps, spec *ebpf.CollectionSpec) (*portBook, error) {
	info, err := objs.Banks.Info()
	if err != nil {
		return nil, fmt.Errorf("open the legs' ports: %w", err)
	}
	id, _ := info.ID() // each supported kernel has it
	book := &portBook{
		bankMap: objs.Banks, poolMap: objs.Pools, perBank: cfg.ports(), dir: cfg.Dir, spec: spec.Maps[planeMapBanks].InnerMap,
		pinPrefix: filepath.Join(cfg.Dir, fmt.Sprintf("bank_%d_", id)), banks: map[netip.Addr]*bank{},
	}
	var key address
	var bankID uint32
	all := objs.Banks.Iterate()
	for all.Next(&key, &bankID) {
		a := conn.AddrOf(key.Word)
		if book.banks[a], err = openBank(book.pin(a)); err != nil {
			return nil, fmt.Errorf("open the ports of %v: %w", a, err)
		}
	}
	return book, all.Err()
}

func openBank(pin string) (*bank, error) {
	info, err := os.Stat(pin)
	if err != nil {
		return nil, err
	}
	m, err := ebpf.LoadPinnedMap(pin, nil)
	if err != nil {
		return nil, err
	}
	defer m.Close()
	return viewBank(m, clock.At(time.Duration(info.ModTime().UnixNano())))
}

// unpinOtherBanks removes leftover pins of banks. They remain when an upgrade has replaced the map `banks`, or when a daemon
// was killed while adding or removing a bank.
func (book *portBook) unpinOtherBanks() error {
	isUsed := map[string]bool{}
	for a := range book.banks {
		isUsed[book.pin(a)] = true
	}
	files, err := os.ReadDir(book.dir)
	for _, file := range files {
		if pin := filepath.Join(book.dir, file.Name()); strings.HasPrefix(file.Name(), "bank_") && !isUsed[pin] {
			err = errors.Join(err, os.Remove(pin))
		}
	}
	return err
}

func viewBank(m *ebpf.Map, neededAt time.Time) (*bank, error) {
	shared, err := bpfmap.View[planeBank](m)
	if err != nil {
		return nil, err
	}
	return &bank{planeBank: &shared[0], neededAt: neededAt}, nil
}

// addBanks creates the missing banks of some addresses. It does so concurrently, because the kernel waits for all CPUs at
// each insertion.
func (book *portBook) addBanks(addresses []netip.Addr) error {
	book.mu.Lock()
	defer book.mu.Unlock()
	var missing []netip.Addr
	for _, a := range addresses {
		if book.banks[a] == nil && !slices.Contains(missing, a) {
			missing = append(missing, a)
		}
	}
	made, errs := make([]*bank, len(missing)), make([]error, len(missing))
	var making sync.WaitGroup
	for i, a := range missing {
		making.Go(func() { made[i], errs[i] = book.makeBank(a) })
	}
	making.Wait()
	for i, a := range missing {
		if errs[i] != nil {
			errs[i] = fmt.Errorf("make the ports of %v: %w", a, errs[i])
			continue
		}
		book.banks[a] = made[i]
	}
	return errors.Join(errs...)
}

func (book *portBook) makeBank(a netip.Addr) (*bank, error) {
	m, err := ebpf.NewMap(book.spec)
	if err != nil {
		return nil, err
	}
	defer m.Close()
	if err := m.Pin(book.pin(a)); err != nil {
		return nil, err
	}
	now := time.Now()
	book.saveNeed(a, now)
	if err := book.bankMap.Put(address{Word: conn.WordsOf(a)}, m); err != nil {
		return nil, errors.Join(err, m.Unpin())
	}
	return viewBank(m, now)
}

// dropUnusedBanks removes the banks that nothing has needed for bankKeptFor. The next daemon frees their memory.
func (book *portBook) dropUnusedBanks(now time.Time) error {
	book.mu.Lock()
	defer book.mu.Unlock()
	for _, pool := range book.pools {
		for _, a := range pool {
			book.noteNeed(a, now)
		}
	}
	for a, b := range book.banks {
		if atomic.LoadUint32(&b.EstablishedCount) > 0 {
			book.noteNeed(a, now)
		}
		if now.Sub(b.neededAt) < bankKeptFor {
			continue
		}
		delete(book.banks, a)
		if err := errors.Join(book.bankMap.Delete(address{Word: conn.WordsOf(a)}), os.Remove(book.pin(a))); err != nil {
			return fmt.Errorf("remove the ports of %v: %w", a, err)
		}
	}
	return nil
}

// noteNeed keeps a bank for another bankKeptFor. The caller holds mu.
func (book *portBook) noteNeed(a netip.Addr, now time.Time) {
	if b := book.banks[a]; now.Sub(b.neededAt).Abs() >= needPrecision {
		b.neededAt = now
		book.saveNeed(a, now)
	}
}

// saveNeed stores a bank's neededAt as the modification time of its pin. That time counts from the boot, so that a step of the
// wall clock does not make the next daemon drop the bank early.
func (book *portBook) saveNeed(a netip.Addr, neededAt time.Time) {
	modified := time.Unix(0, int64(clock.ReadingAt(neededAt).SinceBoot))
	_ = os.Chtimes(book.pin(a), modified, modified) // at worst the next daemon drops an unused bank at another time
}

// poolKey returns the key of a pool in the data plane's map. It is never 0.
func poolKey(pool []netip.Addr) uint32 { return max(1, crc32.ChecksumIEEE(fmt.Append(nil, pool))) }

// addPools gives the data plane the pools of some services, and their banks. It returns the pools by their keys.
func (book *portBook) addPools(services map[uint16]Service) (map[uint32]planePool, error) {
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
	if err := book.addBanks(slices.Concat(lists...)); err != nil {
		return nil, err
	}
	book.mu.Lock()
	book.pools = lists
	book.mu.Unlock()
	added := map[uint32]planePool{}
	for key, addresses := range pools {
		pool := planePool{Count: uint32(len(addresses))}
		for i, a := range addresses {
			pool.Address[i].Word = conn.WordsOf(a)
		}
		if err := book.poolMap.Put(key, pool); err != nil {
			return nil, fmt.Errorf("write source addresses: %w", err)
		}
		added[key] = pool
	}
	return added, nil
}

// keepOnlyPools removes all pools but those that addPools has returned.
func (book *portBook) keepOnlyPools(pools map[uint32]planePool) error {
	return bpfmap.Replace(book.poolMap, pools)
}

// freeShare returns the fraction of ports without an established connection, in the fullest pool.
func (book *portBook) freeShare() float64 {
	book.mu.Lock()
	defer book.mu.Unlock()
	free := 1.0
	for _, pool := range book.pools {
		var established uint32
		for _, a := range pool {
			established += atomic.LoadUint32(&book.banks[a].EstablishedCount)
		}
		free = min(free, 1-float64(established)/float64(uint32(len(pool))*book.perBank))
	}
	return free
}

// bankOf returns the bank of a source address, or nil.
func (book *portBook) bankOf(source netip.Addr) *bank {
	book.mu.Lock()
	defer book.mu.Unlock()
	return book.banks[source]
}

// legPort is a port in a bank.
type legPort struct {
	bank   *bank
	source netip.AddrPort
}

func (p legPort) place() uint32  { return uint32(p.source.Port() - firstPort) }
func (p legPort) owner() *uint32 { return &p.bank.Port[p.place()].Owner }

// mark is mark_port in ports.h.
func (p legPort) mark(isEstablished bool) {
	word, bit := &p.bank.Established[p.place()/wordSlots], bitOf(p.place())
	switch {
	case isEstablished && atomic.OrUint64(word, bit)&bit == 0:
		atomic.AddUint32(&p.bank.EstablishedCount, 1)
	case !isEstablished && atomic.AndUint64(word, ^bit)&bit != 0:
		atomic.AddUint32(&p.bank.EstablishedCount, ^uint32(0))
	}
}

// sourceMode infers a connection's source mode from its addresses. The service's setting may have changed since the
// connection was opened.
func (e *planeEntry) sourceMode() SourceMode {
	from, _ := e.CallerAddrs()
	for l := range e.Server {
		if source, _ := e.End[l].To.AddrPorts(); source == from {
			return SourceClient
		}
	}
	return SourceVIP
}

// bankedSources returns the distinct source addresses and ports of an entry's legs, as far as they are allocated from banks.
func (e *planeEntry) bankedSources() (all []netip.AddrPort) {
	for l := range e.Server {
		source, _ := e.End[l].To.AddrPorts()
		if !e.hasFlow(l) && LegPorts.Contains(source.Port()) {
			all = append(all, source)
		}
	}
	return slices.Compact(all)
}

// portsOf returns the ports of an entry's legs, as far as their banks exist.
func (book *portBook) portsOf(e *planeEntry) (all []legPort) {
	book.mu.Lock()
	defer book.mu.Unlock()
	for _, source := range e.bankedSources() {
		if b := book.banks[source.Addr()]; b != nil {
			all = append(all, legPort{b, source})
		}
	}
	return all
}

// addBanksOf makes the missing banks of a connection. Another gateway may use addresses that this one's pools lack.
func (book *portBook) addBanksOf(e *planeEntry) error {
	var addresses []netip.Addr
	for _, source := range e.bankedSources() {
		addresses = append(addresses, source.Addr())
	}
	return book.addBanks(addresses)
}

// otherUser returns the live connection that uses port p in a different slot, or nil. It reads that entry without locking it,
// because the caller may hold another entry's lock.
func (book *portBook) otherUser(p legPort, slot uint32) *planeEntry {
	owner := atomic.LoadUint32(p.owner()) - 1
	if owner == slot || int(owner) >= len(book.entries) {
		return nil
	}
	if e := &book.entries[owner]; e.IsLive() && slices.Contains(e.bankedSources(), p.source) {
		return e
	}
	return nil
}

// claim assigns a connection's ports to its slot, and saves the last sequence number and timestamp for each port's next user.
// Replicated records can arrive out of order, so a closed connection never takes a port from a live connection.
func (book *portBook) claim(slot uint32, e *planeEntry) {
	for _, p := range book.portsOf(e) {
		if !e.IsLive() && book.otherUser(p, slot) != nil {
			continue
		}
		atomic.StoreUint32(p.owner(), slot+1)
		last := &p.bank.Port[p.place()].Last
		last.Seq = e.LastSeq
		last.Ts = e.LastTs
		p.mark(e.isEstablished())
	}
}

// free frees the ports of a connection that the daemon is about to close or to overwrite.
func (book *portBook) free(slot uint32, e *planeEntry) {
	for _, p := range book.portsOf(e) {
		if atomic.LoadUint32(p.owner()) == slot+1 {
			p.mark(false)
		}
	}
}

// avoidAfter moves the search for a free port half a bank away from the port of another gateway's newest connection. If that
// gateway fails, it may have used the following ports for connections that it never replicated, and that the servers still
// have.
func (book *portBook) avoidAfter(e *planeEntry) {
	ports := book.portsOf(e)
	book.mu.Lock()
	defer book.mu.Unlock()
	for _, p := range ports {
		const jitter = 1000 // ms; records arrive with different delays
		if age := p.bank.newestAt - e.OpenedAt; p.bank.newestAt != 0 && age > jitter {
			continue
		}
		p.bank.newestAt = e.OpenedAt
		atomic.StoreUint32(&p.bank.Next, p.place()+book.perBank/2)
	}
}

// refill enters the connections into new banks, in an upgrade that cannot reuse the former ones.
func (book *portBook) refill(entries *ebpf.Map) (err error) {
	if book.entries, err = bpfmap.View[planeEntry](entries); err != nil {
		return err
	}
	for slot := range book.entries {
		e := &book.entries[slot]
		if err := book.addBanksOf(e); err != nil {
			return err
		}
		book.claim(uint32(slot), e)
	}
	return nil
}
