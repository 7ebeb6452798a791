package datapath

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"slices"
	"sync/atomic"

	"github.com/cilium/ebpf"

	"sttcp/proxy/plane/datapath/bpfmap"
	"sttcp/proxy/support/origin"
	"sttcp/proxy/types/conn"
)

// clientCells is the number of clients that one element of the data plane's map `clients` can count.
const clientCells = uint32(planeConstantC_CLIENT_CELLS)

// reserveRatio returns the constant for has_room in slots.h.
func (c *Config) reserveRatio() uint32 {
	if c.hasNoReserve {
		return math.MaxUint32
	}
	return origin.ReserveRatio
}

// setMaxConns gives the data plane the limits of a service and its servers (load.h). The caller holds mu.
func (book *serviceBook) setMaxConns(s *Service) {
	limit := s.MaxConn
	for _, server := range s.Servers {
		if s.Stateful && server.MaxConn > 0 { // each connection needs a leg there, so this limits the service
			limit = min(cmp.Or(limit, server.MaxConn), server.MaxConn)
			server.MaxConn = 0
		}
		if !s.isExempt {
			atomic.StoreUint32(&book.table.globals.MaxLegs[server.ID], uint32(server.MaxConn))
		}
	}
	was, now := &book.table.globals.Limits[s.ID], planeLimits{Connections: uint32(limit), PerClient: uint32(s.MaxConnPerClient)}
	now.IsExempt = uint32(conn.Flag(s.isExempt))
	countsOthers := (was.PerClient == 0) != (now.PerClient == 0) || was.IsExempt != now.IsExempt
	*was = now
	if countsOthers {
		book.table.marks.touchEstablished()
	}
}

// recount updates the data plane's counts for some slots of word i of the bitmaps, whose entries the daemon may have written.
func recount(program *ebpf.Program, i int, slots uint64) error {
	if program == nil {
		return nil // a table without a kernel, in tests
	}
	if _, err := program.Run(&ebpf.RunOptions{Context: [2]uint64{uint64(i), slots}}); err != nil {
		return fmt.Errorf("count connections: %w", err)
	}
	return nil
}

func recountAll(objs *planeObjects) error {
	for i := range int(wordsFor(objs.Entries.MaxEntries())) {
		if err := recount(objs.Recount, i, math.MaxUint64); err != nil {
			return err
		}
	}
	return nil
}

// keepCountsTogether ensures that the three maps of load.h are reused either all or not at all. They refer to each other and
// to the table's size, so an upgrade cannot convert them one by one. It discards them, and recounts the connections.
func keepCountsTogether(former, reused map[string]*ebpf.Map) {
	names := []string{planeMapLoads, planeMapCharges, planeMapClients}
	if !slices.ContainsFunc(names, func(name string) bool { return reused[name] == nil }) {
		return
	}
	for _, name := range names {
		delete(former, name)
		delete(reused, name)
	}
}

// Legs returns the number of a server's live or joining legs, which its MaxConn limits. Connections of other gateways
// count after the next round of Maintain.
func (d *Datapath) Legs(server uint16) int { return d.table.legs(server) }

func (t *table) legs(server uint16) int {
	return int(atomic.LoadUint32(&t.loads.Server[server&maxServerID].Established))
}

// Loads returns a new file for loads.Open. The caller closes it.
func (d *Datapath) Loads() (*os.File, error) { return bpfmap.File(d.objs.Loads, "loads") }
