// Package loads lets a worker read how many connections (legs) each server has, for load balancing. The data plane keeps
// these counts (proxy/dataplane/bpf/tc/load.h), so they include the connections of all workers.
package loads

import (
	"fmt"
	"os"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Servers is the number of server IDs: SERVERS in table.h.
const Servers = 4096

// legCount mirrors the data plane's C struct load.
type legCount struct {
	established atomic.Uint32
	_           [4]uint32
	noRoom      atomic.Uint32
}

// Table contains the counts. Its methods may be called concurrently.
type Table struct{ servers *[Servers]legCount }

// Open maps the file from Datapath.Loads into the process, for the lifetime of the process. Once the caller has closed the
// file, it cannot write the counts: the kernel does not make a read-only mapping of an eBPF map writable.
func Open(file *os.File) (*Table, error) {
	shared, err := unix.Mmap(int(file.Fd()), 0, int(unsafe.Sizeof([Servers]legCount{})), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map the loads: %w", err)
	}
	return &Table{(*[Servers]legCount)(unsafe.Pointer(unsafe.SliceData(shared)))}, nil
}

// Legs returns the number of live legs of the server with the given ID.
func (t *Table) Legs(server uint16) int { return int(t.servers[server%Servers].established.Load()) }

// NoRoom returns how many times the data plane had no slot or port for a worker's connection to the given server.
func (t *Table) NoRoom(server uint16) uint32 { return t.servers[server%Servers].noRoom.Load() }
