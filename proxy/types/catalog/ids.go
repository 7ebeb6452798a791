package catalog

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/statefile"
)

// idTable contains the numbers of services and servers in the data plane's tables. They are stored on disk, so that the next daemon knows
// to which service an existing connection belongs. Services and servers that were removed from the configuration stay as long as
// connections use them.
type idTable struct {
	Services []numberedService `json:"services"`
	Serials  uint64            `json:"serials"` // number of keys so far
}

type numberedService struct {
	Location Endpoints        `json:"at"`
	Key      string           `json:"key"`
	IDs      []uint16         `json:"ids"` // as Service.IDs returns them
	Servers  []numberedServer `json:"servers"`
}

type numberedServer struct {
	Location Endpoints `json:"at"`
	ID       uint16    `json:"id"`
	HasLeft  bool      `json:"has_left,omitempty"`
	IsBackup bool      `json:"is_backup,omitempty"`
}

// numbersSize is the initial size of a slot in the file, in bytes.
const numbersSize = 256 << 10

// readNumbers returns the stored numbers, or none if there is no file.
func readNumbers(path string) (n idTable, err error) {
	content, err := statefile.Read(path, numbersSize)
	if content == nil {
		return n, err
	}
	if err := json.Unmarshal(content, &n); err != nil {
		return idTable{}, fmt.Errorf("read %s: %w", path, err)
	}
	return n, nil
}

// CheckNumbers returns an error if AssignIDs could not continue with the IDs in the file at path. It changes nothing.
func CheckNumbers(path string) error {
	_, err := readNumbers(path)
	return err
}

// write stores the numbers.
func (t idTable) write(path string) error {
	content, err := json.Marshal(t)
	if err != nil {
		return fmt.Errorf("encode IDs of services and servers: %w", err)
	}
	file, err := statefile.OpenSized(path, numbersSize)
	if err != nil {
		return err
	}
	return errors.Join(file.WriteUnsynced(content), file.Close()) // a reboot ends the connections too
}

// Table is the part of datapath.ConnReader that AssignIDs uses.
type Table interface {
	Connections(yield func(conn.Conn) bool) error
}

// AssignIDs assigns IDs to services and servers and stores them in the file at path. A service or server whose location is already in the
// file keeps its ID. New IDs avoid all those that open connections still use. File errors are only logged, because a full disk is no reason
// to refuse clients.
func AssignIDs(services []*Service, table Table, path string, log *slog.Logger) (*IDAllocator, error) {
	was, err := readNumbers(path)
	if errors.Is(err, statefile.ErrDamaged) { // otherwise the new numbers could not be stored
		err = errors.Join(err, os.Remove(path))
	}
	if err != nil {
		log.Error("cannot match the previous daemon's connections to their services", "error", err)
	}
	formers, removed := match(services, was.Services)
	n := &IDAllocator{all: services, path: path, log: log, serials: was.Serials, services: newIdPool(), servers: newIdPool()}
	if len(removed) > 0 || !areUnchanged(services, formers) { // otherwise startup can skip scanning the table
		if err := table.Connections(n.recordUse); err != nil {
			return nil, err
		}
	}
	for i, s := range services {
		n.keep(s, formers[i])
	}
	for i, s := range services {
		n.complete(s, formers[i])
	}
	if n.services.next > configs.MaxServices { // it follows the last ID that was handed out
		return nil, fmt.Errorf("with the removed services that still have connections, there are more than %d: "+
			"close these connections and reload again", configs.MaxServices)
	}
	n.removed = removed
	n.Store()
	return n, nil
}

// Store writes the numbers of the latest services to the file. Errors are only logged.
func (a *IDAllocator) Store() {
	now := idTable{Serials: a.serials}
	for _, s := range a.all.Latest() {
		out := numberedService{Location: s.Location(), Key: s.Key, IDs: s.IDs()}
		for i, server := range slices.Concat(s.Servers, s.RemovedServers) {
			stored := numberedServer{Location: s.locationOf(server), ID: server.ID, IsBackup: server.Backup, HasLeft: i >= len(s.Servers)}
			out.Servers = append(out.Servers, stored)
		}
		now.Services = append(now.Services, out)
	}
	for _, prev := range a.removed {
		if slices.ContainsFunc(prev.IDs, a.services.isUsed) {
			prev.Servers = a.stillUsed(prev.Servers)
			now.Services = append(now.Services, prev)
		}
	}
	if err := now.write(a.path); err != nil {
		a.log.Error("connections cannot be matched to their services after the next start", "error", err)
	}
}

// match pairs each service with its stored predecessor, or with the zero value. It also returns the stored services that are
// left over. The most similar pairs are matched first, because only one service can inherit a predecessor's IDs.
func match(services []*Service, stored []numberedService) (formers, removed []numberedService) {
	formers = make([]numberedService, len(services))
	removed = slices.Clone(stored)
	for least := MaxSimilarity; least > 0; least-- {
		for i, s := range services {
			if formers[i].IDs != nil {
				continue
			}
			at, servers := s.Location(), s.ServerLocations()
			continues := func(prev numberedService) bool { return Similarity(at, servers, prev.Location, prev.has) >= least }
			if k := slices.IndexFunc(removed, continues); k >= 0 {
				formers[i] = removed[k]
				removed = slices.Delete(removed, k, k+1)
			}
		}
	}
	return formers, removed
}

// find returns the index of the server at a location, or -1.
func (s numberedService) find(at Endpoints) int {
	return slices.IndexFunc(s.Servers, func(server numberedServer) bool { return server.Location.Overlaps(at) })
}

func (s numberedService) has(at Endpoints) bool { return s.find(at) >= 0 }

// areUnchanged reports whether the stored IDs cover the services exactly, so that no ID needs to be allocated or freed.
func areUnchanged(services []*Service, formers []numberedService) bool {
	for i, s := range services {
		prev := formers[i]
		isNew := func(at Endpoints) bool { return prev.find(at) < 0 }
		if len(prev.IDs) != len(s.IDs()) || len(prev.Servers) != len(s.Servers) || slices.ContainsFunc(s.ServerLocations(), isNew) {
			return false
		}
	}
	return true
}

// IDAllocator hands out IDs and keys. Only one call of its methods may run at a time.
type IDAllocator struct {
	all               Group             // the configured services
	removed           []numberedService // the services that were removed from the configuration
	services, servers *idPool
	serials           uint64
	path              string
	log               *slog.Logger
}

// noID stands for an ID that has not been chosen yet.
const noID = 1<<16 - 1

func (a *IDAllocator) recordUse(c conn.Conn) (wantsMore bool) {
	a.services.used[c.Service] = true
	for _, leg := range c.Legs {
		a.servers.used[leg.Server] = true
	}
	return true
}

// keep copies the IDs of a service and its servers from the stored predecessor. Where there is none, it sets noID.
func (a *IDAllocator) keep(s *Service, prev numberedService) {
	s.ID = a.services.keep(prev.IDs, 0)
	s.DirectID = 0
	if s.Config.EncryptsForServers() {
		s.DirectID = a.services.keep(prev.IDs, 1)
	}
	s.IsNew = s.ID == noID
	s.Key = prev.Key
	hasKept := false
	for i := range s.Servers {
		server := &s.Servers[i]
		server.ID = noID
		server.Novelty = Added
		if k := prev.find(s.LocationOf(i)); k >= 0 && !a.servers.taken[prev.Servers[k].ID] {
			server.ID = prev.Servers[k].ID
			a.servers.taken[server.ID] = true
			if !prev.Servers[k].HasLeft {
				server.Novelty = Kept
				hasKept = true
			}
		}
	}
	for i := range s.Servers {
		if !hasKept {
			s.Servers[i].Novelty = Fresh
		}
	}
	s.HasLostServer = slices.ContainsFunc(prev.Servers, func(was numberedServer) bool { return !was.HasLeft && s.Find(was.ID) < 0 })
}

// complete allocates the IDs that keep left unassigned and fills in s.RemovedServers.
func (a *IDAllocator) complete(s *Service, prev numberedService) {
	if s.IsNew {
		a.serials++
		s.Key = fmt.Sprint(a.serials)
	}
	s.ID = a.services.complete(s.ID)
	s.DirectID = a.services.complete(s.DirectID)
	for i := range s.Servers {
		s.Servers[i].ID = a.servers.complete(s.Servers[i].ID)
	}
	for _, left := range a.stillUsed(prev.Servers) {
		if s.Find(left.ID) < 0 && len(left.Location.Addresses) > 0 {
			s.RemovedServers = append(s.RemovedServers, Server{Server: s.serverAt(left), ID: left.ID})
		}
	}
	s.latest = &atomic.Pointer[Service]{}
	s.latest.Store(s)
}

// serverAt is the reverse of locationOf, for a stored server with an address.
func (s *Service) serverAt(stored numberedServer) configs.Server {
	at := stored.Location
	server := configs.Server{Address: at.Addresses[0], Backup: stored.IsBackup, Check: true}
	if !slices.Equal(at.Ports, s.Config.Ports) {
		server.Port = at.Ports[0].First
	}
	return server
}

// stillUsed returns the servers that still have connections, with HasLeft set.
func (a *IDAllocator) stillUsed(servers []numberedServer) (used []numberedServer) {
	for _, server := range servers {
		if a.servers.isUsed(server.ID) {
			server.HasLeft = true
			used = append(used, server)
		}
	}
	return used
}

// idPool contains the IDs of services, or those of servers.
type idPool struct {
	used  map[uint16]bool // by connections
	taken map[uint16]bool // by this configuration
	next  uint16          // where the search for a free ID begins, so that a released ID is not reused soon
}

func newIdPool() *idPool { return &idPool{used: map[uint16]bool{}, taken: map[uint16]bool{}} }

func (p *idPool) isUsed(id uint16) bool { return p.used[id] }

// keep marks ids[i] as taken and returns it, or returns noID if ids is too short.
func (p *idPool) keep(ids []uint16, i int) uint16 {
	if i >= len(ids) {
		return noID
	}
	p.taken[ids[i]] = true
	return ids[i]
}

// poolSize is the number of IDs in a pool. The data plane has room for one more server ID, which means "unknown server".
const poolSize = 2*configs.MaxServers - 1

// complete returns id unchanged, unless it is noID. Then it allocates a free ID, or returns noID if there is none.
func (p *idPool) complete(id uint16) uint16 {
	for tries := 0; id == noID && tries < poolSize; tries++ {
		if !p.taken[p.next] && !p.used[p.next] {
			id = p.next
			p.taken[id] = true
		}
		p.next = (p.next + 1) % poolSize
	}
	return id
}
