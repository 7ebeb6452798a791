package datapath

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	mathrand "math/rand/v2"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/plane/datapath/attach"
	"sttcp/proxy/plane/datapath/bpffs"
	"sttcp/proxy/plane/datapath/relay"
	"sttcp/proxy/servers/queue"
	"sttcp/proxy/streams/order"
	"sttcp/proxy/types/conn"
)

const (
	// The source ports of packets to servers end before those that Linux chooses for the host's own connections.
	firstPort  = 2048
	lastPort   = firstPort + configs.PortsPerAddress - 1
	defaultMSS = 1460
	privileged = uint16(planeConstantC_PRIVILEGED) // only root can use lower ports, see open.h
)

// Datapath is the daemon's handle on the data plane in the kernel. Its methods may be called concurrently. Its components
// have separate locks; the lock order is services, index, ports.
type Datapath struct {
	cfg  Config
	objs planeObjects
	pins bpffs.Dir
	name string // see Table
	key  conn.Key

	net   *netlink.Handle // for the network namespace in which Open was called
	hooks attach.Hooks
	relay *relay.Relay

	table       *table
	store       *store
	ports       *portBook
	index       *index
	services    *serviceBook
	rechecks    *recheckQueue
	queues      *queues
	events      *eventReader
	replication *Replication
	doubts      chan struct{} // signals Maintain that Doubt was called

	isolatedAt uint32 // ms; see Heartbeat
	closing    sync.Once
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
	if d.store, err = openStore(table, &d.objs.planeMaps, l.storeID); err != nil {
		return err
	}
	d.name = l.name
	d.hooks = l.hooks
	d.assemble(table, l.ports, layoutOf(spec))
	d.events.inherited = l.inherited
	d.doubtAllAfterAbsence()
	if err := d.readKey(); err != nil {
		return err
	}
	return errors.Join(d.hooks.AttachCut(), d.hooks.Attach(d.relay.In))
}

// assemble repairs the table after a possible crash, and creates the Datapath's components.
func (d *Datapath) assemble(t *table, ports *portBook, l layout) {
	t.repair()
	ports.entries = t.entries
	d.table = t
	d.ports = ports
	d.index = newIndex(t, d.objs.Recount, d.cfg.Replicates)
	d.doubts = make(chan struct{}, 1)
	d.services = &serviceBook{table: t, serviceMap: d.objs.Services, primary: map[uint16]uint16{}}
	d.rechecks = &recheckQueue{table: t, relay: d.relay, until: map[uint16]int{}, wake: make(chan struct{}, 1)}
	d.queues = &queues{table: t, services: d.services, relay: d.relay, pins: d.pins, byService: map[uint16]*queue.Queue{}}
	turns := &tokens{table: t, services: d.services, pins: d.pins, inject: d.inject, byService: map[uint16]*order.Queue{}}
	d.events = &eventReader{table: t, services: d.services, queues: d.queues, tokens: turns}
	d.replication = newReplication(d, l)
}

// readKey reads the secret key of the digests, and creates it for a new table. An existing table switches to the cluster's
// key only if this gateway serves no connection, because a new key would invalidate the digests of open connections.
func (d *Datapath) readKey() error {
	k := &d.table.globals.Key
	source := rand.Reader
	if d.cfg.KeySeed != nil {
		source = mathrand.NewChaCha8(*d.cfg.KeySeed)
	}
	if k.Seed == 0 || d.cfg.KeySeed != nil && !d.table.servesConnections() {
		if err := binary.Read(source, binary.LittleEndian, &d.key); err != nil {
			return fmt.Errorf("make key of digests: %w", err)
		}
		for i, word := range d.key.Word {
			k.Word[i] = word | 1
		}
		k.Seed = d.key.Seed | 1
	}
	d.key = conn.Key{Word: k.Word, Seed: k.Seed}
	return nil
}

// Key returns the secret key with which the data plane digests responses. The caller must not change it.
func (d *Datapath) Key() *conn.Key { return &d.key }

// monotonic returns exactClock in the data plane's unit: ms that wrap around.
func monotonic() uint32 { return uint32(exactClock().Milliseconds()) }

// exactClock returns the time of CLOCK_MONOTONIC, like bpf_ktime_get_ns.
func exactClock() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &t) // cannot fail
	return time.Duration(t.Nano())
}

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
