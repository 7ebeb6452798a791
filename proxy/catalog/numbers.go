package catalog

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"sttcp/proxy/conn"
	"sttcp/takeover/store"
)

// numbers contains the numbers of services and servers in the data plane's tables. They are stored on disk, so that
// the next daemon knows to which service an existing connection belongs.
type numbers struct {
	Services map[string]uint16 `json:"services"` // key: name of the service, or directKey
	Servers  map[string]uint16 `json:"servers"`  // key: name of the service, and address and port of the server
}

// numbersSize is the size of a slot in the file, in bytes. It fits all services and servers if a key has 80 bytes on average.
const numbersSize = 256 << 10

// formerFile is where builds before the store have kept the numbers. Their connections need them after an upgrade.
const formerFile = "plane.json"

// readNumbers returns the stored numbers, or none if there is no file. It removes a damaged file after reporting it.
func readNumbers(path string) (n numbers, err error) {
	file, err := store.OpenSized(path, numbersSize)
	if errors.Is(err, store.ErrDamaged) {
		return n, errors.Join(err, os.Remove(path))
	}
	if err != nil {
		return n, err
	}
	content := file.Content()
	if content == nil {
		content, _ = os.ReadFile(filepath.Join(filepath.Dir(path), formerFile)) // usually there is none
	}
	if content != nil {
		err = json.Unmarshal(content, &n)
	}
	return n, errors.Join(err, file.Close())
}

// write stores the numbers.
func (n numbers) write(path string) error {
	content, err := json.Marshal(n)
	if err != nil {
		return fmt.Errorf("encode numbers of services and servers: %w", err)
	}
	file, err := store.OpenSized(path, numbersSize)
	if err != nil {
		return err
	}
	return errors.Join(file.Write(content), file.Close())
}

// Table is the part of datapath.Datapath that Number uses.
type Table interface {
	Connections(yield func(conn.Conn) bool) error
}

// Number gives services and servers their IDs, and stores them in the file at path. Those that the file knows keep
// their IDs. A new one gets no ID that a connection in the table has. Errors of the file are only logged, because a
// full disk is no reason to refuse clients.
func Number(services []*Service, table Table, path string, log *slog.Logger) error {
	was, err := readNumbers(path)
	if err != nil {
		log.Error("connections of the former daemon are not known by service", "error", err)
	}
	var names, keys []string
	for _, s := range services {
		names = append(names, s.Name)
		if s.Config.EncryptsForServers() {
			names = append(names, s.directKey())
		}
		for _, server := range s.Servers {
			keys = append(keys, s.key(server))
		}
	}
	var usedServices, usedServers map[uint16]bool
	if hasNew(names, was.Services) || hasNew(keys, was.Servers) { // otherwise the start need not wait for a walk
		if usedServices, usedServers, err = usedIn(table); err != nil {
			return err
		}
	}
	now := numbers{number(names, was.Services, usedServices), number(keys, was.Servers, usedServers)}
	for _, s := range services {
		s.ID = now.Services[s.Name]
		s.DirectID = now.Services[s.directKey()]
		for i, server := range s.Servers {
			s.Servers[i].ID = now.Servers[s.key(server)]
		}
		_, isKnown := was.Services[s.Name]
		s.IsNew = !isKnown
		s.setOrigins(was)
	}
	if err := now.write(path); err != nil {
		log.Error("connections will not be known by service after the next start", "error", err)
	}
	return nil
}

// setOrigins compares a service's servers with those of the former daemon.
func (s *Service) setOrigins(was numbers) {
	isKept := func(server Server) bool {
		_, isKnown := was.Servers[s.key(server)]
		return isKnown
	}
	if !slices.ContainsFunc(s.Servers, isKept) {
		return
	}
	for i, server := range s.Servers {
		s.Servers[i].Origin = Added
		if isKept(server) {
			s.Servers[i].Origin = Kept
		}
	}
}

func hasNew(keys []string, have map[string]uint16) bool {
	return slices.ContainsFunc(keys, func(key string) bool {
		_, isKnown := have[key]
		return !isKnown
	})
}

// usedIn returns the IDs that the connections in a table have.
func usedIn(table Table) (services, servers map[uint16]bool, err error) {
	services = map[uint16]bool{}
	servers = map[uint16]bool{}
	err = table.Connections(func(c conn.Conn) bool {
		services[c.Service] = true
		for _, leg := range c.Legs {
			servers[leg.Server] = true
		}
		return true
	})
	return services, servers, err
}

// directKey returns the key of DirectID in numbers.Services. No service has a name with a space.
func (s *Service) directKey() string { return s.Name + " direct" }

// key returns a server's key in numbers.Servers.
func (s *Service) key(server Server) string {
	if !server.Address.IsValid() {
		return fmt.Sprintf("%s %s:%d", s.Name, server.Host, server.Port)
	}
	return fmt.Sprintf("%s %s", s.Name, netip.AddrPortFrom(server.Address, server.Port))
}

// number assigns a number to each key. Known keys keep their numbers. New keys get numbers that no key and no
// connection uses.
func number(keys []string, have map[string]uint16, used map[uint16]bool) map[string]uint16 {
	out := map[string]uint16{}
	taken := map[uint16]bool{}
	for _, k := range keys {
		if id, ok := have[k]; ok {
			out[k] = id
			taken[id] = true
		}
	}
	next := uint16(0)
	for _, k := range keys {
		if _, ok := out[k]; ok {
			continue
		}
		for taken[next] || used[next] {
			next++
		}
		out[k] = next
		taken[next] = true
	}
	return out
}
