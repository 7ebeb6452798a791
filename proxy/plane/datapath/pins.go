package datapath

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"

	"github.com/cilium/ebpf"

	"sttcp/proxy/plane/datapath/bpffs"
)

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

// pinnedNames are the names of these maps.
var pinnedNames = slices.Sorted(maps.Keys(pinned(&planeMaps{})))

// description is the content of the pinned map `description`.
type description struct {
	Table  string // see Datapath.Table; an upgrade keeps it, because the new table has all connections
	Layout layout

	Connections int // Config.Connections of the last daemon
	FlowKey     flowKey
	StoreID     uint8     `json:",omitempty"` // see store_id in store.h
	OriginKey   [3]uint64 // see origin_key in table.h
}

// readDescription returns the description of the pinned maps, or nil if there is no connection table.
func readDescription(pins bpffs.Dir) (*description, error) {
	if _, err := os.Stat(pins.Pin(planeMapEntries)); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var was description
	b, err := pins.Description()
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
