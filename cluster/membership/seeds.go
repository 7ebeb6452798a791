package membership

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"sttcp/configs"
	"sttcp/takeover/dns"
	"sttcp/takeover/statefile"
)

// seedFile is the file in node.state_dir with the last addresses of the host names in cluster.join, as JSON.
const (
	seedFile     = "join"
	seedFileSlot = 4096
)

// lookUp resolves a host name. Tests replace it.
var lookUp = (*dns.Host).LookUp

// seedList holds the gossip addresses at which this node looks for other nodes. It resolves the host names in cluster.join itself,
// because memberlist would block on a dead name server, accept half an answer, and forget the addresses during a DNS outage.
type seedList struct {
	join  []string
	names []string // the host names in join
	path  string
	log   *slog.Logger

	mu       sync.Mutex              // guards the fields below
	resolved map[string][]netip.Addr // each name's last addresses, which may be from an earlier daemon
	errs     map[string]error        // the result of each name's last lookup
	heardAt  map[string]string       // see suggest; by the name of the node

	saving sync.Mutex // held while the file is written
}

// newSeedList returns the list with the addresses that an earlier daemon has stored. It asks no name server.
func newSeedList(cfg *configs.Config, log *slog.Logger) *seedList {
	s := &seedList{
		join: cfg.Cluster.Join, path: filepath.Join(cfg.Node.StateDir, seedFile), log: log,
		resolved: map[string][]netip.Addr{}, errs: map[string]error{}, heardAt: map[string]string{},
	}
	for _, entry := range s.join {
		host, _, _ := net.SplitHostPort(entry) // the configuration is valid
		if _, err := netip.ParseAddr(host); err != nil && !slices.Contains(s.names, host) {
			s.names = append(s.names, host)
		}
	}
	if len(s.names) > 0 {
		s.load()
	}
	return s
}

// load reads the file. Its content is only a cache, so a failure does not stop the node.
func (s *seedList) load() {
	var stored map[string][]netip.Addr
	content, err := statefile.Read(s.path, seedFileSlot)
	if len(content) > 0 {
		err = json.Unmarshal(content, &stored)
	}
	if err != nil {
		s.log.Warn("cannot read the last addresses of the names in cluster.join", "error", err)
	}
	if errors.Is(err, statefile.ErrDamaged) {
		_ = os.Remove(s.path) // if this fails, save logs an error too
	}
	for _, name := range s.names {
		s.resolved[name] = stored[name]
	}
}

// save writes the file. It holds mu only briefly, so that a slow disk delays no attempt to join.
func (s *seedList) save() error {
	s.saving.Lock()
	defer s.saving.Unlock()
	s.mu.Lock()
	content, _ := json.Marshal(s.resolved) // cannot fail for these types
	s.mu.Unlock()
	file, err := statefile.OpenSized(s.path, seedFileSlot)
	if err != nil {
		return err
	}
	return errors.Join(file.Write(content), file.Close())
}

var errNoAddress = errors.New("the name has no address")

// resolve looks up one name, and reports whether it has got an answer. After a failure, the name keeps its last addresses.
func (s *seedList) resolve(ctx context.Context, host *dns.Host) bool {
	name := host.Name
	found, err := lookUp(host, ctx)
	if ctx.Err() != nil {
		return false
	}
	if err == nil && len(found) == 0 {
		err = errNoAddress
	}
	s.mu.Lock()
	last, hadFailed := s.resolved[name], s.errs[name] != nil
	s.errs[name] = err
	hasChanged := err == nil && !slices.Equal(found, last)
	if hasChanged {
		s.resolved[name] = found
	}
	s.mu.Unlock()
	if err != nil && !hadFailed {
		s.log.Warn("cannot resolve a name in cluster.join", "name", name, "error", err, "last_addresses", last)
	}
	if hasChanged {
		if err := s.save(); err != nil {
			s.log.Warn("the next daemon will need DNS to join the cluster", "error", err)
		}
	}
	return err == nil
}

// suggest adds an address from which a node has contacted this one. It replaces that node's previous suggestion.
func (s *seedList) suggest(node, address string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.heardAt[node] = address
}

// addresses returns the known addresses as IP:PORT, first those of cluster.join in its order.
func (s *seedList) addresses() (all []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, entry := range s.join {
		host, port, _ := net.SplitHostPort(entry)
		if !slices.Contains(s.names, host) {
			all = append(all, entry)
		}
		for _, a := range s.resolved[host] {
			all = append(all, net.JoinHostPort(a.String(), port))
		}
	}
	for _, address := range slices.Sorted(maps.Values(s.heardAt)) {
		if !slices.Contains(all, address) {
			all = append(all, address)
		}
	}
	return all
}

// all reports whether a condition holds for each name. The condition is called with mu held.
func (s *seedList) all(holds func(name string) bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(s.names, func(name string) bool { return !holds(name) })
}

func (s *seedList) hasAddress(name string) bool { return len(s.resolved[name]) > 0 }

func (s *seedList) wasLookedUp(name string) bool {
	_, exists := s.errs[name]
	return exists
}

// isKnown reports whether a name has an address, or does not exist according to the name server.
func (s *seedList) isKnown(name string) bool {
	return s.hasAddress(name) || errors.Is(s.errs[name], errNoAddress)
}
