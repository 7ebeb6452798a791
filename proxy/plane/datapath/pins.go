package datapath

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// pinStore is the directory on a bpffs in which the maps remain while no daemon runs.
type pinStore string

// pinned returns the maps that remain in the kernel when the daemon ends, by name.
func pinned(m *planeMaps) map[string]*ebpf.Map {
	return map[string]*ebpf.Map{
		planeMapAddresses: m.Addresses, planeMapAdmitted: m.Admitted, planeMapCounters: m.Counters, planeMapDestinations: m.Destinations,
		planeMapEntries:         m.Entries,
		planeMapFlows:           m.Flows,
		planeMapGlobal:          m.Global,
		planeMapServices:        m.Services,
		planeMapServiceTraffic:  m.ServiceTraffic,
		planeMapHostRoutes:      m.HostRoutes,
		planeMapInterfaces:      m.Interfaces,
		planeMapListeners:       m.Listeners,
		planeMapWorkerListeners: m.WorkerListeners,
		planeMapTickets:         m.Tickets,
		planeMapBanks:           m.Banks,
		planeMapPools:           m.Pools,
		planeMapSpreads:         m.Spreads,
		planeMapShardAddresses:  m.ShardAddresses,
		planeMapLoads:           m.Loads,
		planeMapCharges:         m.Charges,
		planeMapClients:         m.Clients,
		planeMapBitmaps:         m.Bitmaps,
		planeMapSummaries:       m.Summaries,
		planeMapPages:           m.Pages,
		planeMapUsedPages:       m.UsedPages,
		planeMapTraceControl:    m.TraceControl,
		planeMapTraceRing:       m.TraceRing,
		planeMapEvents:          m.Events, // contains packets that the former daemon has not handled yet
	}
}

func (pins pinStore) pin(name string) string { return filepath.Join(string(pins), "map_"+name) }

// nextPin returns the path at which a new map waits until all are pinned.
func (pins pinStore) nextPin(name string) string { return filepath.Join(string(pins), "next_"+name) }

// description is the content of the pinned map `description`.
type description struct {
	Table  string // see Datapath.Table; an upgrade keeps it, because the new table has all connections
	Layout layout

	Connections int // Config.Connections of the last daemon
	FlowKey     flowKey
	StoreID     uint8     `json:",omitempty"` // see store_id in store.h
	OriginKey   [3]uint64 // see origin_key in table.h
}

const descriptionMap = "description"

// readDescription returns the description of the pinned maps, or nil if there is no connection table.
func (pins pinStore) readDescription() (*description, error) {
	if _, err := os.Stat(pins.pin(planeMapEntries)); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var b []byte
	var was description
	m, err := ebpf.LoadPinnedMap(pins.pin(descriptionMap), nil)
	if err == nil {
		defer m.Close()
		b, err = m.LookupBytes(uint32(0))
	}
	if err == nil {
		was, err = decodeDescription(b)
	}
	if err != nil {
		return nil, fmt.Errorf("the connection table has no description: %w; stop the version that made it, "+
			"or remove %s with its connections", err, string(pins))
	}
	return &was, nil
}

// decodeDescription returns an error unless the description has what an upgrade needs to stop the former program.
func decodeDescription(encoded []byte) (d description, err error) {
	if err := json.Unmarshal(encoded, &d); err != nil {
		return d, err
	}
	if entry := d.Layout.Maps[planeMapEntries].Value; entry == nil || entry.Fields["lock"] == nil {
		return d, errors.New("the layout of its entries is unknown")
	}
	return d, nil
}

// openMaps opens the maps of a layout that are pinned, and returns them by name. The caller must pass them to closeMaps.
func (pins pinStore) openMaps(l layout) (map[string]*ebpf.Map, error) {
	all := map[string]*ebpf.Map{}
	for name := range l.Maps {
		m, err := ebpf.LoadPinnedMap(pins.pin(name), nil)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			closeMaps(all)
			return nil, fmt.Errorf("open pinned map %s: %w", name, err)
		}
		all[name] = m
	}
	return all, nil
}

func closeMaps(all map[string]*ebpf.Map) {
	for _, m := range all {
		_ = m.Close() // the map stays pinned
	}
}

// prepare pins the new maps under temporary names. It pins the description last, as a commit marker for finish.
func (pins pinStore) prepare(all *planeMaps, have map[string]*ebpf.Map, now description) error {
	for name, m := range pinned(all) {
		if have[name] != nil {
			continue
		}
		if err := m.Pin(pins.nextPin(name)); err != nil {
			return fmt.Errorf("pin map %s: %w", name, err)
		}
	}
	b, err := json.Marshal(now)
	if err != nil {
		return fmt.Errorf("describe maps: %w", err)
	}
	m, err := ebpf.NewMap(&ebpf.MapSpec{
		Type:       ebpf.Array,
		KeySize:    4,
		ValueSize:  uint32(len(b)),
		MaxEntries: 1,
		Contents:   []ebpf.MapKV{{Key: uint32(0), Value: b}},
	})
	if err != nil {
		return fmt.Errorf("describe maps: %w", err)
	}
	defer m.Close()
	return m.Pin(pins.nextPin(descriptionMap))
}

// finish renames the pins that prepare has created, even if that was in a daemon that was then killed. If the description is
// missing, the set is incomplete, and finish removes it instead.
func (pins pinStore) finish() error {
	_, incomplete := os.Stat(pins.nextPin(descriptionMap))
	finish := func(name string) (err error) {
		if incomplete != nil {
			err = os.Remove(pins.nextPin(name))
		} else {
			err = os.Rename(pins.nextPin(name), pins.pin(name))
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("pin map %s: %w", name, err)
		}
		return nil
	}
	for name := range pinned(&planeMaps{}) {
		if err := finish(name); err != nil {
			return err
		}
	}
	return finish(descriptionMap)
}

// systemBPF is where most hosts have mounted a bpffs.
const systemBPF = "/sys/fs/bpf"

// ensureDir creates the directory for pins, and mounts a bpffs there if necessary.
func ensureDir(dir string) error {
	if strings.HasPrefix(filepath.Clean(dir), systemBPF+"/") {
		if err := mountBPF(systemBPF); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("make directory of pins: %w", err)
	}
	return mountBPF(dir)
}

// mountBPF mounts a bpffs at a directory, unless there is one.
func mountBPF(dir string) error {
	if isMounted, err := isInBPFFS(dir); isMounted || err != nil {
		return err
	}
	if err := unix.Mount("bpf", dir, "bpf", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=0700"); err != nil {
		return fmt.Errorf("mount bpffs at %s: %w", dir, err)
	}
	return nil
}

func isInBPFFS(dir string) (bool, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return false, fmt.Errorf("stat %s: %w", dir, err)
	}
	return st.Type == unix.BPF_FS_MAGIC, nil
}
