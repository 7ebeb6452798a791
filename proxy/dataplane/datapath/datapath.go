package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/proxy/dataplane/datapath/attach"
	"sttcp/proxy/dataplane/datapath/bpffs"
	"sttcp/proxy/dataplane/datapath/bpfmap"
	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/proxy/servers/queue"
	"sttcp/proxy/streams/order"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// Datapath is the daemon's handle on the data plane in the kernel. It creates the components, and owns the kernel objects
// that they use. All may be used concurrently. The lock order is services, index, ports.
type Datapath struct {
	Network     *Network
	Services    *ServiceBook
	Switches    *Switches
	Servers     *Servers
	Rechecks    *RecheckQueue
	Queries     *Queries
	Commands    *Commands
	EventReader *EventReader
	Store       *Store
	Meters      *Meters
	Upkeep      *Upkeep
	Pulse       *Pulse
	Roles       *Roles
	Replication *Replication

	cfg     Config
	objs    planeObjects
	pins    bpffs.Dir
	net     *netlink.Handle // for the network namespace in which Open was called
	relay   *relay.Relay
	table   *table
	name    string // see Table
	closing sync.Once
}

// Open loads the programs, reuses the maps that are pinned in the directory, and creates the data plane's own
// interfaces. Call it in the gateway's network namespace. The data plane forwards packets after Attach and SetServices.
func Open(cfg Config) (*Datapath, error) {
	if cfg.Connections < 1 || cfg.Connections > MaxConnections {
		return nil, fmt.Errorf("open datapath: %d connections, want 1 to %d", cfg.Connections, MaxConnections)
	}
	d := &Datapath{cfg: cfg, pins: bpffs.Dir(cfg.Dir)}
	if err := d.open(); err != nil {
		return nil, fmt.Errorf("open datapath: %w", errors.Join(err, d.closeObjects()))
	}
	return d, nil
}

func (d *Datapath) open() (err error) {
	if err := d.pins.Create(); err != nil {
		return err
	}
	if d.net, err = netlink.NewHandle(unix.NETLINK_ROUTE); err != nil {
		return fmt.Errorf("open netlink: %w", err)
	}
	if d.relay, err = relay.Open(d.net, uint16(planeConstantC_ETH_P_COMMAND)); err != nil {
		return err
	}
	spec, err := loadPlane()
	if err != nil {
		return fmt.Errorf("read programs: %w", err)
	}
	l := &loader{cfg: d.cfg, pins: d.pins, net: d.net, relay: d.relay}
	err = l.load(spec)
	d.objs = l.objs // also after an error, so that they are closed
	if err != nil {
		return err
	}
	if err := l.ports.unpinOtherBanks(); err != nil {
		return err
	}
	table, err := mapTable(&d.objs.planeMaps, l.flowKey, d.cfg.Connections)
	if err != nil {
		return err
	}
	if d.Store, err = openStore(table, &d.objs.planeMaps, l.storeID); err != nil {
		return err
	}
	d.name = l.name
	d.Network = &Network{
		interfaces: d.objs.Interfaces, routes: d.objs.HostRoutes, listeners: d.objs.Listeners, workerListeners: d.objs.WorkerListeners,
		steer: d.objs.Steer, admit: d.objs.Admit, net: d.net, hooks: l.hooks, relay: d.relay, pins: d.pins,
	}
	d.assemble(table, l.ports, layoutOf(spec))
	d.EventReader.inherited = l.inherited
	d.Servers.doubtAllAfterAbsence()
	if err := table.readKey(d.cfg.KeySeed); err != nil {
		return err
	}
	return errors.Join(l.hooks.AttachCut(), l.hooks.Attach(d.relay.In))
}

// assemble repairs the table after a possible crash, and creates the components that use the table. Each component gets only
// earlier components.
func (d *Datapath) assemble(t *table, ports *portBook, l layout) {
	t.repair()
	ports.entries = t.entries
	d.table = t
	objs := &d.objs
	schedule := newSchedule(t, d.cfg.Replicates)
	index := newIndex(t, schedule, objs.Recount)
	d.Pulse = &Pulse{globals: t.globals, replicates: d.cfg.Replicates}
	d.Switches = &Switches{globals: t.globals}
	d.Services = &ServiceBook{
		table: t, switches: d.Switches, ports: ports, schedule: schedule, primary: map[uint16]uint16{},
		maps: serviceMaps{objs.Services, objs.Destinations, objs.Addresses, objs.ShardAddresses, objs.Spreads},
	}
	conflicts := &conflicts{bySlot: map[uint32]conn.Part{}}
	d.Queries = &Queries{table: t, index: index, services: d.Services, conflicts: conflicts}
	d.Commands = &Commands{table: t, services: d.Services, ports: ports, relay: d.relay}

	d.Rechecks = &RecheckQueue{
		table: t, index: index, services: d.Services, relay: d.relay, until: map[uint16]int{}, wake: make(chan struct{}, 1),
	}
	doubts := make(chan struct{}, 1)
	d.Servers = &Servers{table: t, index: index, rechecks: d.Rechecks, doubts: doubts}
	held := &heldBytes{table: t, commands: d.Commands, byConn: map[uint32]heldOfConn{}, sizeOf: map[clientnet.ID]int{}}
	d.Upkeep = &Upkeep{
		table: t, index: index, schedule: schedule, services: d.Services, ports: ports, store: d.Store, rechecks: d.Rechecks,
		relay: d.relay, doubts: doubts, evictor: evictor{store: d.Store, relay: d.relay, shortages: d.cfg.Shortages},
		held: held, deadlocks: deadlocks{table: t},
	}

	queues := &queues{table: t, services: d.Services, relay: d.relay, pins: d.pins, byService: map[uint16]*queue.Queue{}}
	tokens := &tokens{table: t, services: d.Services, pins: d.pins, commands: d.Commands, byService: map[uint16]*order.Queue{}}
	d.EventReader = &EventReader{table: t, services: d.Services, buffer: objs.Events, queues: queues, tokens: tokens}
	d.Meters = &Meters{
		totals: objs.Counters, traffic: objs.ServiceTraffic, waits: objs.ServerWaits,
		table: t, services: d.Services, store: d.Store, queues: queues,
	}

	distrust := &distrust{globals: t.globals, byPart: map[conn.Part]replica.Trust{}}
	d.Roles = &Roles{table: t, services: d.Services, distrust: distrust}
	d.Replication = &Replication{
		table: t, index: index, services: d.Services, ports: ports, store: d.Store, commands: d.Commands, roles: d.Roles,
		replicated: newCodec(l, replicatedParts), exact: newCodec(l, exactParts), distrust: distrust,
		conflicts: conflicts, callers: callers{bySlot: map[uint32]caller{}}, held: held,
	}
}

// Key returns the secret key with which the data plane digests responses. The caller must not change it.
func (d *Datapath) Key() *conn.Key { return &d.table.key }

// stashMap is the stash in which a daemon leaves its sessions.
const stashMap = "stash"

// Stash saves batches for the next daemon, which reads them with Unstash. No batch may be empty. Remove deletes the stash.
func (d *Datapath) Stash(batches [][]byte) error {
	if len(batches) == 0 {
		return nil
	}
	if err := d.pins.Stash(stashMap, batches); err != nil {
		return fmt.Errorf("leave sessions in %s: %w", d.pins.Pin(stashMap), err)
	}
	return nil
}

// Unstash passes the batches that the former daemon has left to apply, and erases them. A batch is valid until apply
// returns. The error joins those of apply.
func (d *Datapath) Unstash(apply func(batch []byte) error) error {
	if err := d.pins.Unstash(stashMap, apply); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read sessions from %s: %w", d.pins.Pin(stashMap), err)
	}
	return nil
}

// Table returns the name of the connection table, which is unique among all tables on all hosts.
func (d *Datapath) Table() string { return d.name }

// Slots returns the size of the table. It is larger than Config.Connections until a table has shrunk.
func (d *Datapath) Slots() int { return len(d.table.entries) }

// Tickets returns a new file for ticket.Open. The caller closes it. The tickets outlive the daemon and an upgrade.
func (d *Datapath) Tickets() (*os.File, error) { return bpfmap.File(d.objs.Tickets, "tickets") }

// Loads returns a new file for loads.Open. The caller closes it.
func (d *Datapath) Loads() (*os.File, error) { return bpfmap.File(d.objs.Loads, "loads") }

// Close closes the daemon's access to the data plane, which continues to forward packets.
func (d *Datapath) Close() (err error) {
	d.closing.Do(func() { err = d.closeObjects() })
	return err
}

func (d *Datapath) closeObjects() error {
	err := d.objs.planePrograms.Close()
	if d.objs.Entries != nil {
		err = errors.Join(err, d.objs.planeMaps.Close())
	}
	if d.relay != nil {
		err = errors.Join(err, d.relay.Close())
	}
	if d.net != nil {
		d.net.Close()
	}
	return err
}

// Remove removes the data plane and all its connections from the kernel.
func (d *Datapath) Remove() error {
	_, err := attach.RemoveAll(d.net, d.pins)
	if err = errors.Join(err, d.Close(), d.pins.Remove()); err != nil {
		return fmt.Errorf("remove datapath: %w", err)
	}
	return nil
}

// Remove removes the data plane that a former daemon of any version has left, and describes each removed object. dir is that
// daemon's Config.Dir. A directory without the data plane's pins stays.
func Remove(dir string) (removed []string, err error) {
	removed, err = attach.RemoveAll(&netlink.Handle{}, bpffs.Dir(dir))
	pins, pinErr := bpffs.Dir(dir).List()
	if len(pins) > 0 {
		if pinErr = bpffs.Dir(dir).Remove(); pinErr == nil {
			removed = append(removed, "the pinned maps in "+dir)
		}
	}
	if err = errors.Join(err, pinErr); err != nil {
		return removed, fmt.Errorf("remove datapath: %w", err)
	}
	return removed, nil
}
