// Package membership finds the nodes of a cluster, and detects failed ones. It uses hashicorp/memberlist, which
// implements SWIM (Das, Gupta and Motivala, 2002). All gossip is encrypted with a key from cluster.secret_file.
//
// # Host names in cluster.join
//
// Memberlist gets only IP addresses. Each node resolves the names in the background, discards a partial answer, and stores the
// last addresses in `state_dir/join` (seeds.go). While voters are missing, a node also looks for them at the addresses from which
// they have opened a stream of the link.
//
// A node that has never had the addresses cannot see the other standbys. Two such gateways could take a virtual IP at the same
// moment, so only a gateway without a possible rival (docs/CLUSTER.md) takes over.
package membership

//go:generate go tool protogen meta.proto

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	"sttcp/configs"
)

const (
	hashLength   = 16                     // number of characters of each hash that a node publishes
	leaveTimeout = 500 * time.Millisecond // limits how long a node spends announcing that it is leaving
)

// Node is a node that gossip has found. If its metadata is not readable, only Name and Alive are set.
type Node struct {
	Name           string
	Alive          bool
	Daemon         uint64 // changes when the node restarts
	Link           string // address for streams, as host:port
	Role           configs.Role
	Version        string // version of its program
	ConfigMatches  bool   // its configuration equals this node's
	Certificates   string // see Options
	MaxConnections int    // size of its connection table; 0 for a witness, or if not published
	Namesake       string // gossip address of another node that has the same name; "": none
}

// Options are the parameters of Gossip besides the configuration.
type Options struct {
	Link         netip.AddrPort // where this node accepts streams; the address may be unspecified
	Version      string         // version of this program
	Certificates string         // a hash of this gateway's certificates, or ""
	Log          *slog.Logger
	// Up is called when another node joins, returns, restarts or changes its claims, and Down when it has stopped or is silent. The calls
	// are sequential, and gossip waits for them.
	Up   func(node Node)
	Down func(name string)
	// Terms is called for each question or answer about terms, see AskTerms. For a question, it returns the terms to answer with. It may be nil.
	Terms func(Terms) map[string]uint64
}

// Gossip is this node's side of the membership protocol. Its methods may be called concurrently.
type Gossip struct {
	cfg        *configs.Config
	opt        Options
	configHash string
	keys       *memberlist.Keyring
	sockets    *transport
	seeds      *seedList
	conflicts  chan nameConflict // see NotifyConflict

	list        atomic.Pointer[memberlist.Memberlist] // nil until this node knows its own address
	awaitsNames atomic.Bool
	stop        context.CancelFunc
	starting    sync.WaitGroup // the goroutine that may still set list
	running     sync.WaitGroup

	mu         sync.Mutex
	nodes      map[string]Node           // guarded by mu; all nodes that were ever alive, including this one
	meta       *Meta                     // guarded by mu; what this node publishes
	claims     map[string][]uint64       // guarded by mu; Meta.claims of each node
	lastSeenAt map[string]time.Time      // guarded by mu; see LastSeenAt
	addresses  map[string]netip.AddrPort // guarded by mu; the gossip address of each node
	retriedAt  map[netip.Addr]time.Time  // guarded by mu; see retryNextHop
	conflict   nameConflict              // guarded by mu; the most recent conflict
}

// Start listens at cluster.gossip and joins the nodes of cluster.join in the background. It never waits for DNS. ctx only limits the wait
// for the network, see AwaitNetwork. Unless Start returns an error, the caller must call Leave.
func Start(ctx context.Context, cfg *configs.Config, opt Options) (g *Gossip, err error) {
	g = newGossip(cfg, opt)
	var own netip.Addr
	needsNames := len(g.seeds.names) > 0 && cfg.Cluster.Gossip.Addr().IsUnspecified()
	if !needsNames {
		err = AwaitNetwork(ctx, opt.Log, func() (err error) {
			own, err = findAddress(cfg, g.seeds.addresses())
			return err
		})
	}
	if err != nil {
		return nil, fmt.Errorf("find this node's address for other nodes; set cluster.gossip: %w", err)
	}
	if g.keys, err = keyring(cfg.Cluster.SecretFile); err != nil {
		return nil, err
	}
	if g.sockets, err = newTransport(cfg.Cluster.Gossip, cfg.VirtualAddresses()); err != nil {
		return nil, fmt.Errorf("listen on cluster.gossip %v: %w", cfg.Cluster.Gossip, err)
	}
	if !needsNames {
		if err := g.startMemberlist(own); err != nil {
			return nil, errors.Join(err, g.sockets.Shutdown())
		}
	}
	ctx, g.stop = context.WithCancel(context.Background())
	for _, name := range g.seeds.names {
		g.running.Go(func() { g.keepResolving(ctx, name) })
	}
	g.starting.Go(func() {
		if g.awaitSeeds(ctx) {
			g.running.Go(func() { g.keepJoining(ctx) })
			g.running.Go(func() { g.reportNamesakes(ctx) })
		}
	})
	return g, nil
}

// newGossip returns a Gossip without sockets, which knows only this node.
func newGossip(cfg *configs.Config, opt Options) *Gossip {
	g := &Gossip{
		cfg: cfg, opt: opt, configHash: cfg.Hash()[:hashLength], seeds: newSeedList(cfg, opt.Log), conflicts: make(chan nameConflict, 1),
		nodes: map[string]Node{}, claims: map[string][]uint64{}, lastSeenAt: map[string]time.Time{},
		addresses: map[string]netip.AddrPort{}, retriedAt: map[netip.Addr]time.Time{},
	}
	g.awaitsNames.Store(len(g.seeds.names) > 0)
	g.meta = &Meta{
		Daemon: rand.Uint64(), Link: opt.Link.String(), Role: string(cfg.Node.Role), Version: opt.Version, ConfigHash: g.configHash,
		CertificatesHash: opt.Certificates[:min(len(opt.Certificates), hashLength)],
	}
	if cfg.Node.Role == configs.RoleGateway {
		g.meta.MaxConnections = uint32(cfg.TableSize())
	}
	d := delegate{g}
	d.NotifyJoin(&memberlist.Node{Name: cfg.Node.Name, Meta: d.NodeMeta(memberlist.MetaMaxSize)})
	return g
}

// startMemberlist starts memberlist. own is the address at which other nodes reach this one.
func (g *Gossip) startMemberlist(own netip.Addr) error {
	if g.opt.Link.Addr().IsUnspecified() {
		g.mu.Lock()
		g.meta.Link = netip.AddrPortFrom(own, g.opt.Link.Port()).String()
		g.mu.Unlock()
	}
	c := timing(g.cfg.Cluster.Timing)
	c.Name = g.cfg.Node.Name
	c.Keyring = g.keys
	c.Logger = log.New(gossipLog{g.opt.Log, new(sync.Once)}, "", 0)
	c.Transport = g.sockets
	c.Delegate = delegate{g}
	c.Events = delegate{g}
	c.Conflict = delegate{g}
	c.Ping = delegate{g}
	c.BindAddr = g.cfg.Cluster.Gossip.Addr().String()
	c.BindPort = g.sockets.port()
	c.AdvertiseAddr = own.String()
	c.AdvertisePort = c.BindPort
	list, err := memberlist.Create(c)
	if err != nil {
		return fmt.Errorf("start gossip: %w", err)
	}
	g.list.Store(list)
	return nil
}

// timing returns settings with which memberlist declares a silent node dead within about t.Lease. A false
// alarm does little harm, because a standby checks whether the virtual IP still replies before it takes over.
func timing(t configs.Timing) *memberlist.Config {
	c := memberlist.DefaultLANConfig()
	// With three nodes, a dead one may not be probed for three intervals. Whole heartbeats would then delay the takeover.
	c.ProbeInterval = t.Heartbeat * 2 / 3
	c.ProbeTimeout = t.Heartbeat / 2
	silence := max(2*t.Heartbeat, t.Lease-3*t.Heartbeat) // from the first unanswered probe to the verdict
	c.SuspicionMult = int(silence/c.ProbeInterval) - 1
	c.SuspicionMaxTimeoutMult = 1 // or the suspicion would last longer until other nodes confirm it
	c.GossipInterval = t.Heartbeat / 2
	c.TCPTimeout = t.Lease                  // a longer attempt to join during an outage would delay the next one
	c.PushPullInterval = 5 * t.Lease        // only this exchange informs a node whose firewall drops all datagrams
	c.DeadNodeReclaimTime = time.Nanosecond // a dead node may return at another address at once; 0 would forbid that
	return c
}

// keyring derives a key from each secret in a file (HKDF, RFC 5869). The first one encrypts, and all decrypt.
func keyring(secretFile string) (*memberlist.Keyring, error) {
	secrets, err := configs.ReadSecrets(secretFile)
	if err != nil {
		return nil, err
	}
	var keys [][]byte
	for _, secret := range secrets {
		key, err := hkdf.Key(sha256.New, secret, nil, "sttcp gossip", 32)
		if err != nil {
			return nil, fmt.Errorf("derive key from cluster.secret_file: %w", err)
		}
		keys = append(keys, key)
	}
	return memberlist.NewKeyring(keys[1:], keys[0])
}

// Leave announces to the other nodes that this node is stopping, and closes the sockets.
func (g *Gossip) Leave() error {
	g.stop()
	g.starting.Wait()
	defer g.running.Wait()
	list := g.list.Load()
	if list == nil {
		return g.sockets.Shutdown()
	}
	if err := list.Leave(leaveTimeout); err != nil {
		g.opt.Log.Debug("other nodes may report this node as failed, not as stopped", "error", err)
	}
	if err := list.Shutdown(); err != nil {
		return fmt.Errorf("stop gossip: %w", err)
	}
	return nil
}

// Nodes returns all nodes that were alive since the start, including this one, sorted by name.
func (g *Gossip) Nodes() []Node {
	g.mu.Lock()
	defer g.mu.Unlock()
	nodes := slices.SortedFunc(maps.Values(g.nodes), func(a, b Node) int { return strings.Compare(a.Name, b.Name) })
	for i := range nodes {
		if nodes[i].Name == g.conflict.name && time.Since(g.conflict.seenAt) < conflictFor {
			nodes[i].Namesake = g.conflict.second.String()
		}
	}
	return nodes
}

// LastSeenAt returns when a node last announced itself or replied to a probe, or the zero time.
func (g *Gossip) LastSeenAt(node string) time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.lastSeenAt[node]
}

// decodeNode returns the live node with a name and encoded metadata, and its claims.
func decodeNode(name string, encoded []byte, ownConfigHash string) (Node, []uint64, error) {
	node := Node{Name: name, Alive: true}
	var meta Meta
	if err := proto.Unmarshal(encoded, &meta); err != nil {
		return node, nil, err
	}
	if _, err := netip.ParseAddrPort(meta.Link); err != nil {
		return node, nil, fmt.Errorf("its link address: %w", err)
	}
	node.Daemon = meta.Daemon
	node.Link = meta.Link
	node.Role = configs.Role(meta.Role)
	node.Version = meta.Version
	node.Certificates = meta.CertificatesHash
	node.MaxConnections = int(meta.MaxConnections)
	node.ConfigMatches = meta.ConfigHash == ownConfigHash
	return node, meta.Claims, nil
}

// delegate receives memberlist's callbacks.
type delegate struct{ *Gossip }

// NotifyJoin handles a node that joins or returns (memberlist.EventDelegate).
func (d delegate) NotifyJoin(member *memberlist.Node) { d.NotifyUpdate(member) }

// NotifyUpdate handles a node that has published new metadata.
func (d delegate) NotifyUpdate(member *memberlist.Node) {
	node, claims, err := decodeNode(member.Name, member.Meta, d.configHash)
	d.mu.Lock()
	d.claims[node.Name] = claims
	d.addresses[node.Name], _ = netip.ParseAddrPort(member.Address()) // memberlist has only IP addresses
	d.lastSeenAt[node.Name] = time.Now()
	d.nodes[node.Name] = node
	d.mu.Unlock()
	switch {
	case err != nil:
		d.opt.Log.Warn("another node has an incompatible version: upgrade all nodes", "node", node.Name, "error", err)
	case node.Name != d.cfg.Node.Name:
		d.awaitsNames.Store(false)
		d.opt.Up(node)
	}
}

// NotifyLeave handles a node that has stopped or failed.
func (d delegate) NotifyLeave(member *memberlist.Node) {
	node, _, _ := decodeNode(member.Name, member.Meta, d.configHash) // NotifyUpdate has logged the error
	node.Alive = false
	d.mu.Lock()
	d.nodes[node.Name] = node
	d.mu.Unlock()
	if node.Name != d.cfg.Node.Name {
		d.opt.Down(node.Name)
	}
}

// NotifyPingComplete records a node's reply to a probe (memberlist.PingDelegate).
func (d delegate) NotifyPingComplete(member *memberlist.Node, _ time.Duration, _ []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lastSeenAt[member.Name] = time.Now()
}

// NodeMeta returns this node's metadata (memberlist.Delegate).
func (d delegate) NodeMeta(limit int) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	encoded, _ := proto.Marshal(d.meta) // it fails only for text that is not UTF-8
	return encoded[:min(len(encoded), limit)]
}

// The other methods of memberlist.Delegate and memberlist.PingDelegate are not used.
func (delegate) AckPayload() []byte              { return nil }
func (delegate) GetBroadcasts(int, int) [][]byte { return nil }
func (delegate) LocalState(bool) []byte          { return nil }
func (delegate) MergeRemoteState([]byte, bool)   {}

// gossipLog writes memberlist's log lines to the debug log. It also warns once if a node uses a different secret.
type gossipLog struct {
	log     *slog.Logger
	foreign *sync.Once
}

func (l gossipLog) Write(b []byte) (int, error) {
	text := strings.TrimSpace(string(b))
	l.log.Debug(text, "from", "memberlist")
	if strings.Contains(text, "no installed keys could decrypt the message") {
		l.foreign.Do(func() {
			l.log.Warn("another node has a different secret: copy cluster.secret_file to all nodes", "error", text)
		})
	}
	return len(b), nil
}
