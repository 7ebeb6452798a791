package datapath

import (
	"net/netip"
	"time"

	"sttcp/configs"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers/queue"
	"sttcp/proxy/streams/order"
	"sttcp/proxy/support/origin"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

const (
	// MaxConnections is the maximum size of the connection table. A higher slot number would not fit into a cell of the flow
	// table.
	MaxConnections = 1 << (flowBits - flowEndBits)
)

// LegPorts are the gateway's source ports towards servers with SourceVIP.
var LegPorts = configs.PortRange{First: firstPort, Last: lastPort}

// Config describes the data plane's connection table.
type Config struct {
	Dir          string // directory for the pinned maps, on a bpffs
	Connections  int    // size of the connection table, at most MaxConnections; an existing table is resized, see Slots
	NeedsNoStore bool   // no service has two legs, see StoreSize
	Replicates   bool   // other gateways get the connections, see Changes
	TracesAll    bool   // the flight recorder is always on, see trace.AllVariable

	Shortages *origin.Shortages // learns of a full store; may be nil
	KeySeed   *[32]byte         // secret from which all gateways derive the same key of digests; nil: a random key

	fewerPorts   uint32 // for tests: the ports of each source address; 0: all
	hasNoReserve bool   // for tests: one address may take all slots and ports
}

// SourceMode determines the source address of packets to servers.
type SourceMode uint8

const (
	// SourceVIP is an address of the gateway, so that the servers' packets return to it.
	SourceVIP = SourceMode(planeSourceModeSOURCE_VIP)
	// SourceClient is the client's own address and port. The servers must route their replies through the gateway.
	SourceClient = SourceMode(planeSourceModeSOURCE_CLIENT)
)

// MaxServers is the maximum number of servers of a service.
const MaxServers = int(planeConstantC_SERVICE_SERVERS)

// Service is a service with its addresses, ports and servers.
type Service struct {
	ID           uint16 // unique number from 0 to 1023
	VirtualIP    string // name of the virtual IP; its services move between gateways together
	Destinations []netip.Addr
	Ports        []configs.PortRange // empty: all ports
	Source       SourceMode
	Servers      []Server        // at most MaxServers
	Legs         int             // number of servers for each connection: 1 or 2
	Balance      configs.Balance // the method in force
	AllBackups   bool            // backup servers share the connections; otherwise the first one gets them
	MSS          uint16          // largest MSS that fits the routes to all servers; 0: 1460
	LagLimit     time.Duration   // a server that is behind the other one for longer is dropped
	KeepAlive    time.Duration   // silence of a client after which it gets keep-alives; 0: it gets none
	IdleTimeout  time.Duration   // a connection without data for so long is reset; 0: never. At most 20 days, as KeepAlive
	IsHTTP       bool            // IdleTimeout spares a client that waits for a response
	IsFTP        bool            // the worker's direct connections may go to data ports
	ProxyHeader  int             // version of the PROXY header that the servers get; 0: none
	Stateful     bool            // the servers keep the same data; the data plane drops their legs only in state ServerOut
	Leased       bool            // the data plane answers clients only while it has a lease, see SetLease

	MaxConn          int          // limit of established connections; further clients wait. 0: none
	MaxConnPerClient int          // the same for each client address
	Queue            queue.Limits // for clients that wait at the service's or a server's MaxConn, while Events runs; zero: no queue
	isExempt         bool         // no limit applies, because the legs to the stand-ins count for these connections

	Shards     []*configs.Shard // by their numbers; none unless all gateways have Destinations
	Spreads    bool             // all shards get new connections; otherwise only the first shard
	NeedsLoads bool             // count replicated connections at once, because a limit or the balancing depends on them

	Termination conn.Termination
	ParentID    uint16 // with TerminationDirect: ID of the service to which the callers connect

	HoldLimit      time.Duration // how long a response of a stateless service waits for the backup; 0: not at all
	CopiesRequests bool          // Handler.View also gets the heads of the clients' requests
	HasMasks       bool          // only the daemon can tell whether responses with different bytes are equivalent

	Serialize order.Timeouts // when a connection's turn to send ends; zero: requests are not serialized

	AwaitsPromotion bool // a new client that no server accepts waits, instead of being refused

	HasSession     bool // Handler.Tap gets the connections' streams
	MovesOnFailure bool // with HasSession and one leg: after the server's FIN or RST, the connection waits for another server
	Resumes        bool // with HasSession: responses are digested even with one leg, and taps omit HTTP bodies
}

// Server is a server of a service, with the route to it. One without an address gets no connections.
type Server struct {
	catalog.Server
	Interface int        // index of the interface that leads to the server
	Source    netip.Addr // with SourceVIP: source address of packets to the server
	// MoreSources are further source addresses of its legs, with SourceVIP; at most configs.MaxSourceAddresses.
	MoreSources []netip.Addr

	behind netip.Addr // if Address is a stand-in: the address of the real server
}

// NoServer is used instead of a server's ID if there is no server.
const NoServer uint16 = 1<<16 - 1

// Handler gets the data plane's events, one after the other.
type Handler interface {
	// A view, a tap and their data are valid until the call returns.
	View(*conn.View)
	Tap(*conn.Tap)
	CheckPort(conn.PortCheck)
	Lost(conn.Lost)
	FailedOver(conn.Failover)
	Ended(conn.Ended)
	// LegEnded reports a leg that Ended will not: a joining leg takes its place, or its connection is direct.
	LegEnded(conn.Conn, conn.Leg)
	// Activity returns what the servers are doing for a connection, given the client's bytes up to the sequence number
	// requestEnd.
	Activity(id conn.ID, requestEnd uint32) session.Activity
	Flush() // follows a batch of events, and comes every 20 ms for a second after it
}

// Counters contains the data plane's counters. They start when the data plane is first loaded.
type Counters struct {
	Packets       uint64             `json:"packets"`        // number of packets that the data plane has handled for connections
	Connections   uint64             `json:"connections"`    // number of connections that were opened
	Switches      uint64             `json:"switches"`       // how often the primary of a connection has changed
	CopiesLost    uint64             `json:"copies_lost"`    // number of copied parts of responses that did not reach the daemon
	EndsLost      uint64             `json:"ends_lost"`      // number of closed connections that the data plane could not report
	EventsRefused uint64             `json:"events_refused"` // number of events that exceeded their client's quota in the ring buffer
	Passed        uint64             `json:"passed"`         // number of packets that were passed on to the gateway of their shard
	StoreUsed     uint64             `json:"store_used"`     // bytes of the store that are in use now
	StoreSize     uint64             `json:"store_size"`     // bytes; 0 if no service has two legs
	Dropped       map[string]uint64  `json:"dropped"`        // number of dropped packets by reason
	Services      map[uint16]Traffic `json:"-"`
	Waits         map[uint16]Waits   `json:"-"` // by the ID of each server of a service with two legs
}

// Waits is a server's part in the waits of clients for the slower one of their two servers, since the daemon started.
type Waits struct {
	Responses     uint64        // responses that this server and another server have both begun
	Behind, Ahead uint64        // long waits for this server, and for the other server
	Time          time.Duration // sum of all waits for this server
}

// Traffic contains the counters of a service.
type Traffic struct {
	Connections, FromClient, ToClient uint64
	DuplicateWrites                   uint64 // unsafe HTTP requests that both servers of a stateless service have got
	Queued                            int    // number of clients in its queue now
	Turns                             order.Counts
}
