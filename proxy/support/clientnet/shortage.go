package clientnet

import (
	"cmp"
	"log/slog"
	"slices"
	"sync"
	"time"
)

const (
	// ShownFor is how long the status shows a shortage after its last occurrence.
	ShownFor = 10 * time.Second
	// LoggedEvery is the minimum time between two warnings about the same shortage.
	LoggedEvery = time.Minute
)

// Resource is something that all clients share. docs/SECURITY.md lists each resource's limit, and which clients are evicted
// when it is reached.
type Resource struct {
	Name    string // machine-readable name
	Problem string // what happens while the resource is full; a constant phrase for the log
	Remedy  string // names the key to raise, if there is such a key
}

// The resources without which the gateway cannot accept a client.
var (
	Table = Resource{
		"table", "the connection table is full, so the addresses with the most connections are denied new connections",
		"raise node.max_connections, or set idle_timeout",
	}
	Ports = Resource{
		"ports", "the ports towards the servers are exhausted, so the addresses with the most connections are denied new connections",
		"add source_addresses to the virtual IP, each for 30,720 connections, or set idle_timeout",
	}
	Worker = Resource{
		"worker", "the worker is full, so the addresses with the most connections are denied new connections",
		"raise node.worker.max_connections, and the open file limit (LimitNOFILE)",
	}
)

// The resources whose shortage slows down the heaviest client network, or makes it lose protection or log lines.
var (
	Store = Resource{
		"store", "the response store is full, so the heaviest client's responses slow down",
		"raise node.max_connections, or set maxconn_per_client",
	}
	Events = Resource{
		"events", "the ring buffer for events is full, so the heaviest client loses protection and log lines",
		"give the daemon more CPU time, or set maxconn_per_client",
	}
	Copies = Resource{
		"copies", "the memory for comparing responses is full, so the heaviest client may lose protection",
		"set maxconn_per_client",
	}
	ConnectionLog = Resource{
		"connection_log", "too many connections are ending per second, so the log omits some of the heaviest client's connections",
		"set log.connections to abnormal or off",
	}
	Log = Resource{
		"log", "the log reader is too slow, so the log omits lines, starting with those of the heaviest client",
		"check the reader, or log less with log.requests and log.connections",
	}
)

// The worker's other resources.
var (
	Handshakes = Resource{
		"handshakes", "the worker has too many unfinished handshakes and logins, and resets those of the address that has the most",
		"raise node.worker.max_handshakes, unless it is an attack",
	}
	WorkerMemory = Resource{
		"worker_memory", "the worker is low on memory and is resetting clients", "raise node.worker.max_memory, unless it is an attack",
	}
	PassivePorts = Resource{
		"passive_ports", "no passive port is free for an FTP client",
		"widen the servers' range of passive ports, and give each FTP service its own range",
	}
)

// OfWorker lists the resources of which a worker may report a shortage.
var OfWorker = []Resource{Worker, Handshakes, WorkerMemory, PassivePorts}

// Sessions is the memory for the sessions that the gateway replays on another server.
var Sessions = Resource{
	"sessions", "the memory for sessions is full, so connections of the address that holds the most cannot move to another server",
	"raise node.session_memory",
}

// RefusesClients reports whether some clients are not served while the named resource is full.
func RefusesClients(resource string) bool {
	return slices.Contains([]string{Table.Name, Ports.Name, Worker.Name}, resource)
}

// Shortage records that a resource is full, or was full recently.
type Shortage struct {
	Resource
	Heaviest ID // the client network that holds most of the resource; the zero value if that is unknown
}

// Shortages collects shortages for the status and logs warnings about them. Its methods may be called concurrently.
type Shortages struct {
	log *slog.Logger

	mu     sync.Mutex
	byName map[string]recordedShortage
}

type recordedShortage struct {
	Shortage
	recordedAt, loggedAt time.Time
}

func (s recordedShortage) isRecent() bool { return time.Since(s.recordedAt) < ShownFor }

// NewShortages returns an empty collection.
func NewShortages(log *slog.Logger) *Shortages {
	return &Shortages{log: log, byName: map[string]recordedShortage{}}
}

// Record records that a resource is full now. A caller that does not know the heaviest client network passes the zero value. A nil
// collection records nothing.
func (s *Shortages) Record(resource Resource, heaviest ID) {
	if s != nil && s.record(Shortage{resource, heaviest}) {
		s.log.Warn(resource.Problem, "resource", resource.Name, "client", cmp.Or(heaviest.String(), "-"), "remedy", resource.Remedy)
	}
}

func (s *Shortages) record(shortage Shortage) (isWarningDue bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	noted := s.byName[shortage.Name]
	if noted.isRecent() {
		shortage.Heaviest = cmp.Or(shortage.Heaviest, noted.Heaviest)
	}
	noted.Shortage = shortage
	noted.recordedAt = time.Now()
	isWarningDue = time.Since(noted.loggedAt) >= LoggedEvery
	if isWarningDue {
		noted.loggedAt = noted.recordedAt
	}
	s.byName[shortage.Name] = noted
	return isWarningDue
}

// Recent returns the shortages recorded within the last ShownFor, sorted by name.
func (s *Shortages) Recent() (recent []Shortage) {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, noted := range s.byName {
		if noted.isRecent() {
			recent = append(recent, noted.Shortage)
		}
	}
	slices.SortFunc(recent, func(a, b Shortage) int { return cmp.Compare(a.Name, b.Name) })
	return recent
}
