package datapath

import (
	"net/netip"
	"os"
	"slices"
	"time"

	"sttcp/proxy/plane/datapath/bpfmap"
	"sttcp/proxy/plane/ticket"
	"sttcp/proxy/types/conn"
)

// ErrorMark is the firewall mark that the data plane gives an ICMP error about a connection between a client and the worker.
const ErrorMark = uint32(planeConstantC_ERROR_MARK)

const loopbackIndex = int(planeConstantC_LOOPBACK)

// Tickets returns a new file for ticket.Open. The caller closes it. The tickets outlive the daemon and an upgrade.
func (d *Datapath) Tickets() (*os.File, error) { return bpfmap.File(d.objs.Tickets, "tickets") }

// Direct derives from s the service for direct connections, which the worker opens to a single server of its choice. The
// ticket names that server, which must not be in state ServerOut. Direct connections use the source address and the PROXY
// header of s. The data plane does not report their end, and no other gateway continues them.
func (s *Service) Direct(id uint16) Service {
	return Service{
		ID: id, ParentID: s.ID, Termination: conn.TerminationDirect, VirtualIP: s.VirtualIP, Servers: s.Servers, Legs: 1,
		Source: s.Source, ProxyHeader: s.ProxyHeader, Shards: s.Shards, Spreads: s.Spreads,
		IsFTP: s.IsFTP, MSS: s.MSS, LagLimit: s.LagLimit, KeepAlive: s.KeepAlive,
		Queue: s.Queue, isExempt: s.Termination == conn.TerminationStandIns,
	}
}

// useStandIns redirects the service's legs to stand-ins: loopback addresses at which the worker accepts them, to encrypt them
// for the real servers.
func (s *Service) useStandIns() {
	s.Source = SourceVIP
	s.ProxyHeader = 2
	s.Servers = slices.Clone(s.Servers)
	for i := range s.Servers {
		server := &s.Servers[i]
		server.MoreSources = nil
		server.behind = server.Address
		server.Address = ticket.StandIn(server.ID)
		server.Interface = loopbackIndex
		server.Source = ticket.LegSource
	}
}

// serverAddr returns the address and port of a leg's real server. It returns that of the stand-in, which refuses
// connections, if the service no longer has the server.
func (book *serviceBook) serverAddr(e *planeEntry, leg int) netip.AddrPort {
	_, at := e.End[leg].To.AddrPorts()
	if e.Termination != conn.TerminationStandIns {
		return at
	}
	book.mu.Lock()
	defer book.mu.Unlock()
	for _, server := range book.byID[e.Service].Servers {
		if server.Address == at.Addr() {
			return netip.AddrPortFrom(server.behind, at.Port())
		}
	}
	return at
}

// addressToService prepares a copy of an entry for replication. Other gateways identify the service by the destination, so a
// destination from a PROXY header is replaced by the service's own. If the service no longer exists, the unspecified address
// is used, which matches no service.
func (book *serviceBook) addressToService(e *planeEntry) {
	if !e.HasAnnouncedDestination() {
		return
	}
	book.mu.Lock()
	defer book.mu.Unlock()
	address := netip.IPv6Unspecified()
	if s := book.byID[e.Service]; len(s.Destinations) > 0 {
		address = s.Destinations[0]
	}
	e.Caller.Dst.Word = conn.WordsOf(address)
	e.Caller.Dport = e.ServicePort
	e.ServicePort = 0
}

// isReplicated reports whether another gateway could recover the connection. That excludes legs to stand-ins, which are on
// this host's loopback interface, and the worker's direct connections, which have no second server to compare.
func (e *planeEntry) isReplicated() bool {
	return !e.HasTermination() || e.Termination == conn.TerminationClients
}

// An orphan is a connection whose client was another gateway's worker, so it cannot continue after a takeover. The data plane
// recovers it anyway, to detect whether a stateful server has missed data. A keep-alive to the orphan's address then draws a
// RST from the host, and the data plane resets the servers.
var orphans = netip.MustParsePrefix("127.79.0.0/16")

const orphanKeepAlive = 500 * time.Millisecond

// orphan changes a connection's client address to one that no socket uses. The original loopback address could collide with a
// socket of this gateway's worker.
func (e *planeEntry) orphan(slot uint32) {
	address := orphans.Addr().As4()
	address[2] = byte(slot >> 8)
	address[3] = byte(slot)
	end := &e.End[conn.Client]
	// the door's port is privileged
	end.To.Dst.Word = conn.WordsOf(netip.AddrFrom4(address))
	end.To.Dport = end.To.Sport
	end.Hop.Ifindex = uint32(loopbackIndex)
}

// adoptFTP prepares another gateway's FTP connection for becoming an orphan. This gateway must reset it after a takeover, or
// the server would keep a file locked that the client wants to resume. The record may also come from a gateway whose
// configuration still has plain TCP at this port. That connection must end too, because nothing would keep track of its writes.
func (s *Service) adoptFTP(e *planeEntry) {
	e.Caller = e.CallerTuple()
	e.Termination = conn.TerminationDirect
	e.Source = uint8(s.Source) // sourceMode cannot tell, because these legs never have the client's port
}

func (e *planeEntry) isOrphan() bool {
	return e.HasTermination() && orphans.Contains(conn.AddrOf(e.End[conn.Client].To.Dst.Word))
}
