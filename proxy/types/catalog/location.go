package catalog

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"sttcp/configs"
)

// Location is the addresses and ports of a service or a server. State that outlives a daemon is keyed by location, not by
// name, because an edit of the configuration can change or swap names.
type Location struct {
	Addresses []netip.Addr // a server has one, or none while its host name has none
	HostName  string       // see configs.Server.AddressKey
	Ports     []configs.PortRange
}

// Location returns where clients reach the service.
func (s *Service) Location() Location {
	return Location{Addresses: s.Destinations, Ports: s.Config.Ports}
}

// LocationOf returns where the program of the server with an index is.
func (s *Service) LocationOf(server int) Location { return s.locationOf(s.Servers[server]) }

func (s *Service) locationOf(server Server) Location {
	x := server.Server
	at := Location{HostName: x.AddressKey(), Ports: s.Config.PortsOf(x)}
	if x.Address.IsValid() {
		at.Addresses = []netip.Addr{x.Address}
	}
	return at
}

// ServerLocations returns LocationOf for all servers.
func (s *Service) ServerLocations() (all []Location) {
	for i := range s.Servers {
		all = append(all, s.LocationOf(i))
	}
	return all
}

// Overlaps reports whether two locations have an address and a port in common. A host name counts only if neither has an address.
func (a Location) Overlaps(b Location) bool {
	if len(a.Addresses)+len(b.Addresses) == 0 {
		return a.HasNameOf(b)
	}
	isShared := func(address netip.Addr) bool { return slices.Contains(b.Addresses, address) }
	return slices.ContainsFunc(a.Addresses, isShared) && a.hasPortOf(b)
}

// HasNameOf reports whether two locations have the same host name and a port in common. The name may have moved.
func (a Location) HasNameOf(b Location) bool {
	return a.HostName != "" && a.HostName == b.HostName && a.hasPortOf(b)
}

// IsReplica is configs.Server.IsReplica for the server at this location.
func (a Location) IsReplica() bool {
	_, isReplica := configs.SplitAddressKey(a.HostName)
	return isReplica
}

func (a Location) hasPortOf(b Location) bool {
	return slices.ContainsFunc(a.Ports, func(r configs.PortRange) bool { return slices.ContainsFunc(b.Ports, r.Overlaps) })
}

// The signs that a service continues a former service. Each sign outweighs all earlier signs together.
const (
	hadAllServers = 1 << iota
	hadSameClients
	hadSomeServer

	// MaxLikeness is the highest result of Likeness.
	MaxLikeness = hadAllServers + hadSameClients + hadSomeServer
)

// Likeness scores how well a service matches one from before an edit of the configuration; 0 means that they have nothing in
// common. at and servers are the locations of the new service and its servers. formerAt is the location of the old service,
// and hadServer reports whether it had a server at a location.
func Likeness(at Location, servers []Location, formerAt Location, hadServer func(Location) bool) (score int) {
	if slices.ContainsFunc(servers, hadServer) {
		score += hadSomeServer
	}
	if at.Overlaps(formerAt) {
		score += hadSameClients
	}
	if !slices.ContainsFunc(servers, func(server Location) bool { return !hadServer(server) }) {
		score += hadAllServers
	}
	return score
}

// String returns the addresses, the host name and the ports, separated by spaces.
func (a Location) String() string {
	var words []string
	for _, address := range a.Addresses {
		words = append(words, address.String())
	}
	if a.HostName != "" {
		words = append(words, a.HostName)
	}
	for _, r := range a.Ports {
		words = append(words, r.String())
	}
	return strings.Join(words, " ")
}

// MarshalText returns the text of String.
func (a Location) MarshalText() ([]byte, error) { return []byte(a.String()), nil }

// UnmarshalText is the reverse of MarshalText. It fails if the text has no port.
func (a *Location) UnmarshalText(text []byte) error {
	*a = Location{}
	for word := range strings.FieldsSeq(string(text)) {
		if address, err := netip.ParseAddr(word); err == nil {
			a.Addresses = append(a.Addresses, address)
		} else if ports, isPorts := parsePorts(word); isPorts {
			a.Ports = append(a.Ports, ports)
		} else {
			a.HostName = word
		}
	}
	if len(a.Ports) == 0 {
		return fmt.Errorf("location %q has no port", text)
	}
	return nil
}

func parsePorts(word string) (r configs.PortRange, ok bool) {
	from, to, isRange := strings.Cut(word, "-")
	if !isRange {
		to = from
	}
	first, firstErr := strconv.ParseUint(from, 10, 16)
	last, lastErr := strconv.ParseUint(to, 10, 16)
	return configs.PortRange{First: uint16(first), Last: uint16(last)}, firstErr == nil && lastErr == nil
}
