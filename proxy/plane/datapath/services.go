package datapath

import (
	"cmp"
	"errors"
	"fmt"
	"math/bits"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"

	"sttcp/configs"
	"sttcp/proxy/plane/datapath/bpfmap"
	"sttcp/proxy/servers/balance"
	"sttcp/proxy/types/conn"
)

// The highest numbers of a service and of a server. The data plane has arrays for so many.
const (
	maxID       = uint16(planeConstantC_SERVICES) - 1
	maxServerID = uint16(planeConstantC_SERVERS) - 1
)

const defaultLagLimit = 3 * time.Second

type address struct{ Word [4]uint32 }

// serviceBook contains the services as they were last set, and keeps the data plane's copy of each one.
type serviceBook struct {
	table      *table
	serviceMap *ebpf.Map

	mu      sync.Mutex
	byID    map[uint16]Service
	idsAt   map[netip.Addr][]uint16
	primary map[uint16]uint16 // last argument of SetActive for each service

	shardAt      map[netip.Addr]*configs.Shard // those of shared addresses, by their own addresses
	partsByShard map[string][]conn.Part        // by the shard's name
	shardNames   []string                      // sorted
	shares       []bool                        // for each of these: this gateway uses its slots, see shareSlots
}

// at returns the service of an address and port. The caller holds mu.
func (book *serviceBook) at(to netip.AddrPort) (s Service, ok bool) {
	for _, id := range book.idsAt[to.Addr()] {
		s = book.byID[id]
		for _, r := range s.ports() {
			if r.Contains(to.Port()) {
				return s, true
			}
		}
	}
	return s, false
}

// get returns the service with an ID, or the zero value.
func (book *serviceBook) get(id uint16) Service {
	book.mu.Lock()
	defer book.mu.Unlock()
	return book.byID[id]
}

// SetServices replaces the services. Connections of removed services continue until they end. If a service is invalid,
// nothing changes. After an error of the kernel, only some services may have been replaced.
func (d *Datapath) SetServices(services []Service) error {
	d.services.mu.Lock()
	defer d.services.mu.Unlock()
	next := map[uint16]Service{}
	at := map[netip.Addr][]uint16{}
	want := map[planePrefix]uint32{}
	own := map[address]uint8{}
	for _, s := range services {
		s.Servers = slices.DeleteFunc(slices.Clone(s.Servers), func(x Server) bool { return !x.Address.IsValid() })
		if err := checkService(&s); err != nil {
			return fmt.Errorf("set services: service %d: %w", s.ID, err)
		}
		if s.Termination == conn.TerminationStandIns {
			s.useStandIns()
		}
		next[s.ID] = s
		for _, a := range s.Destinations {
			at[a] = append(at[a], s.ID)
			own[address{Word: conn.WordsOf(a)}] = 1
		}
		for _, p := range prefixes(&s) {
			want[p] = uint32(s.ID)
		}
		for _, server := range s.Servers {
			if server.Source.IsValid() {
				own[address{Word: conn.WordsOf(server.Source)}] = 1
			}
		}
	}
	pools, err := d.ports.addPools(next)
	if err != nil {
		return fmt.Errorf("set services: %w", err)
	}
	for _, pool := range pools {
		for _, a := range pool.Address[:pool.Count] {
			own[address{Word: a.Word}] = 1
		}
	}
	d.services.byID = next
	d.services.idsAt = at
	d.services.indexShards()
	d.services.shareSlots()
	d.index.setLimits(services)
	for id, s := range next { // before Destinations, which leads the data plane to these services
		d.table.requireLease(id, s.Leased)
		if err := errors.Join(d.services.prepare(id), d.services.put(id)); err != nil {
			return fmt.Errorf("set services: %w", err)
		}
	}
	if err := errors.Join(d.services.putShards(&d.objs.planeMaps), bpfmap.Replace(d.objs.Destinations, want), bpfmap.Replace(d.objs.Addresses, own)); err != nil {
		return fmt.Errorf("set services: %w", err)
	}
	return errors.Join(d.services.dropRemoved(), bpfmap.Replace(d.objs.Pools, pools))
}

// prepare initializes the global state of a service that is new to the data plane, including its active server. A removed
// service with the same ID may have left values there for its last connections. For an existing service, prepare applies a
// change of `stateful` to the open connections.
func (book *serviceBook) prepare(id uint16) error {
	var former planeService
	err := book.serviceMap.Lookup(uint32(id), &former)
	if isStateful := book.byID[id].Stateful; err == nil && former.Stateful != conn.Flag(isStateful) {
		book.table.setStateful(id, isStateful)
	}
	if !errors.Is(err, ebpf.ErrKeyNotExist) {
		return err
	}
	active, ok := book.primary[id]
	if !ok {
		active = NoServer
	}
	book.table.activate(id, active)
	book.table.globals.Comparison[id].GateOpen = 0
	book.table.limitOptions(id, conn.TCPOptions{Flags: conn.BindingOptions})
	return nil
}

func checkService(s *Service) error {
	if s.ID > maxID {
		return fmt.Errorf("the number must be at most %d", maxID)
	}
	if len(s.Servers) > MaxServers {
		return fmt.Errorf("%d servers, want at most %d", len(s.Servers), MaxServers)
	}
	for _, x := range s.Servers {
		if x.ID > maxServerID {
			return fmt.Errorf("server %d: the number must be at most %d", x.ID, maxServerID)
		}
		if len(x.MoreSources) > configs.MaxSourceAddresses {
			return fmt.Errorf("server %d: more than %d further source addresses", x.ID, configs.MaxSourceAddresses)
		}
		if s.Source == SourceVIP && !x.Source.IsValid() {
			return fmt.Errorf("server %d: no source address for %v", x.ID, x.Address)
		}
	}
	return nil
}

// put writes the service to the data plane's map.
func (book *serviceBook) put(id uint16) error {
	s := book.byID[id]
	v := planeService{
		LagLimit:    uint32(cmp.Or(s.LagLimit, defaultLagLimit).Milliseconds()),
		Servers:     uint16(len(s.Servers)),
		Legs:        uint8(s.Legs),
		Source:      uint8(s.Source),
		Balance:     uint8(planeBalances[s.Balance]),
		AllBackups:  conn.Flag(s.AllBackups),
		Stateful:    conn.Flag(s.Stateful),
		Termination: uint8(s.Termination),
		Parent:      id,
		Spreads:     uint32(conn.Flag(s.Spreads)),
		Proxy:       uint8(s.ProxyHeader),
		IsFtp:       uint16(conn.Flag(s.IsFTP && s.Termination == conn.TerminationDirect)),
		Mss:         s.largestMSS(),
		Primary:     uint8(max(0, slices.IndexFunc(s.Servers, func(x Server) bool { return x.ID == book.primary[id] }))),
	}
	if s.Termination == conn.TerminationDirect {
		v.Parent = s.ParentID
		book.table.globals.Frozen[id] = 0 // a removed service may have had this number
	}
	c := &book.table.globals.Comparison[id]
	c.HoldLimit = uint32(s.HoldLimit.Milliseconds())
	c.CopiesRequests = conn.Flag(s.CopiesRequests)
	c.HasMasks = conn.Flag(s.HasMasks)
	c.GateOpen &= conn.Flag(s.Stateful)
	token := book.table.token(id)
	token.Timeout = uint32(s.Serialize.Silence.Milliseconds())
	if s.HasSession { // without the daemon, the data plane cannot tell a slow response from a request that blocks
		token.Timeout = uint32(s.Serialize.Response.Milliseconds())
	}
	sessions := &book.table.globals.Sessions[id]
	sessions.AreFollowed, sessions.MoveOnFailure = conn.Flag(s.HasSession), conn.Flag(s.MovesOnFailure)
	sessions.Resume = conn.Flag(s.Resumes)
	sessions.AwaitsPromotion = conn.Flag(s.AwaitsPromotion)
	book.setMaxConns(&s)
	for i, x := range s.Servers {
		to := &v.Server[i]
		to.Address.Word = conn.WordsOf(x.Address)
		to.Source.Word = conn.WordsOf(x.Source)
		to.Id = x.ID
		to.Pool = poolKey(x.pool())
		to.Port = conn.BigEndian(x.Port)
		to.Ifindex = uint32(x.Interface)
		to.Weight = uint16(x.Weight)
		to.Tier = uint8(x.tier())
		to.Hash = balance.ServerHash(x.ClusterName())
	}
	if err := book.serviceMap.Put(uint32(id), &v); err != nil {
		return fmt.Errorf("write service %d: %w", id, err)
	}
	return nil
}

// planeBalances contains the data plane's number for each method.
var planeBalances = map[configs.Balance]planeBalance{
	configs.BalancePrimary: planeBalanceBALANCE_PRIMARY, configs.BalanceRoundRobin: planeBalanceBALANCE_ROUND_ROBIN,
	configs.BalanceLeastConn: planeBalanceBALANCE_LEAST_CONN, configs.BalanceSource: planeBalanceBALANCE_SOURCE,
}

// tier returns when the server gets new connections.
func (x *Server) tier() planeTier {
	switch {
	case x.Weight == 0:
		return planeTierTIER_UNUSED
	case x.Backup:
		return planeTierTIER_BACKUP
	}
	return planeTierTIER_REGULAR
}

// dropRemoved removes services from the data plane's map that are no longer configured.
func (book *serviceBook) dropRemoved() error {
	var id uint32
	var v planeService
	var old []uint32
	all := book.serviceMap.Iterate()
	for all.Next(&id, &v) {
		if _, ok := book.byID[uint16(id)]; !ok {
			old = append(old, id)
		}
	}
	err := all.Err()
	for _, id := range old {
		err = errors.Join(err, book.serviceMap.Delete(id))
		delete(book.primary, uint16(id))
		book.table.globals.Frozen[id] = 0
	}
	if err != nil {
		return fmt.Errorf("set services: remove old ones: %w", err)
	}
	return nil
}

// ports returns all ports of a service.
func (s *Service) ports() []configs.PortRange {
	if len(s.Ports) == 0 {
		return []configs.PortRange{{First: 0, Last: 65535}}
	}
	return s.Ports
}

// prefixes returns a service's addresses and ports as keys of the data plane's map. Each key covers a block of ports.
func prefixes(s *Service) (all []planePrefix) {
	for _, a := range s.Destinations {
		for _, r := range s.ports() {
			for block := range r.Blocks() {
				p := planePrefix{Length: uint32(128 + bits.LeadingZeros16(block.Last-block.First)), Port: conn.BigEndian(block.First)}
				p.Address.Word = conn.WordsOf(a)
				all = append(all, p)
			}
		}
	}
	return all
}

// SetServer sets the state of a server. Before a server leaves ServerOut, SetServer completes all pending rechecks, so that
// none of the server's old legs comes back into use. It fails if id is above maxServerID, or if a recheck fails.
func (d *Datapath) SetServer(id uint16, s conn.ServerState) error {
	if id > maxServerID {
		return fmt.Errorf("set server %d: the number must be at most %d", id, maxServerID)
	}
	if d.table.serverState(id) == conn.ServerOut && s != conn.ServerOut {
		if err := d.rechecks.send(len(d.table.entries), len(d.table.entries)); err != nil {
			return fmt.Errorf("set server %d: drop its former legs: %w", id, err)
		}
		d.dropEnded(id)
	}
	d.table.globals.Server[id] = uint8(s)
	return nil
}

// ServerState returns the state that SetServer has set, also in a former daemon.
func (d *Datapath) ServerState(id uint16) conn.ServerState { return d.table.serverState(id) }

// SetActive sets the active server of a service. Clients of a stateful service get only its responses, on all
// connections; with NoServer they get none. For a stateless service it is the preferred primary of new connections.
func (d *Datapath) SetActive(service, server uint16) error {
	if service > maxID {
		return fmt.Errorf("set service %d: the number must be at most %d", service, maxID)
	}
	d.services.mu.Lock()
	defer d.services.mu.Unlock()
	d.table.activate(service, server)
	d.services.primary[service] = server
	if _, ok := d.services.byID[service]; !ok {
		return nil // SetServices will write it to the data plane
	}
	return d.services.put(service)
}

// largestMSS returns the largest MSS of the service's connections. The gate cannot cut longer segments.
func (s *Service) largestMSS() uint16 {
	if s.Legs == 2 {
		return min(cmp.Or(s.MSS, defaultMSS), uint16(planeConstantC_CUT_MSS))
	}
	return cmp.Or(s.MSS, defaultMSS)
}

// LimitOptions limits the TCP options and the MSS that new connections of a service can negotiate. The limit survives a
// restart of the daemon.
func (d *Datapath) LimitOptions(service uint16, most conn.TCPOptions) {
	d.table.limitOptions(service, most)
}

func (t *table) limitOptions(service uint16, most conn.TCPOptions) {
	limit := &t.globals.OptionLimit[service]
	limit.Mss = most.MSS
	limit.Lacking = uint16(conn.BindingOptions &^ most.Flags)
}

// Heartbeat tells the data plane that the daemon is alive. Call it every 200 ms: after a second without a heartbeat, the data
// plane stops waiting for the daemon's checks.
//
// isolated means that no server is reachable. In that case, or after a gap in the heartbeats (the host was suspended),
// another gateway may have taken over. For a while, packets of unknown connections then get no RST, which could kill that
// gateway's connections.
func (d *Datapath) Heartbeat(isolated bool) error {
	now := monotonic()
	if before := atomic.SwapUint32(&d.table.globals.AliveAt, now); isolated || before > 0 && now-before > 500 {
		d.isolatedAt = now
	}
	if d.cfg.Replicates && now-d.isolatedAt < 2000 {
		atomic.StoreUint32(&d.table.globals.MovedAt, now)
	}
	return nil
}

// LastHeartbeat returns the time of the last Heartbeat, also of a former daemon. It is zero if there has been none.
func (d *Datapath) LastHeartbeat() time.Time {
	if at := atomic.LoadUint32(&d.table.globals.AliveAt); at != 0 {
		return timeOf(at)
	}
	return time.Time{}
}

// AdmissionFilter returns the filter for the listening sockets to which Steer leads the SYNs.
func (d *Datapath) AdmissionFilter() *ebpf.Program { return d.objs.Admit }
