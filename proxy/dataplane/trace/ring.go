package trace

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"sttcp/proxy/types/conn"
)

// AllVariable is for the tests' lab. If the daemon's environment sets it to 1, the data plane always records all connections.
const AllVariable = "STTCP_TRACE_ALL"

const (
	controlPin = "map_trace_control"
	ringPin    = "map_trace_ring"
	// The data plane stops recording if nobody has read for this long, for example because the reader was killed.
	readerTimeout = time.Minute
	// A record that stays incomplete for this long counts as missed.
	writerTimeout = time.Second
)

// Selection specifies which connections are recorded. The zero value of a field matches all connections.
type Selection struct {
	Clients  netip.Prefix `json:"clients"`
	Port     uint16       `json:"port"` // of the client
	Services []uint16     `json:"services"`
	Servers  []uint16     `json:"servers"`
}

// ReaderConfig is what a reader needs to know from the daemon.
type ReaderConfig struct {
	Host      string    `json:"host"` // the gateway's HostID
	Dir       string    `json:"dir"`  // of the pinned maps
	Names     Names     `json:"names"`
	Selection Selection `json:"selection"`
}

// HostID identifies the running kernel. A command that queried a remote gateway must not trace the local gateway instead.
func HostID() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // no gateway starts on a host without this file
	return string(id)
}

func (s Selection) encode() (raw conn.RawTraceSelection) {
	if s.Clients.IsValid() {
		hostBits := s.Clients.Addr().BitLen() - s.Clients.Bits()
		mask := netip.AddrFrom16([16]byte(net.CIDRMask(128-hostBits, 128)))
		raw.Client.Word = conn.WordsOf(s.Clients.Addr())
		raw.Mask.Word = conn.WordsOf(mask)
	}
	raw.Port = conn.BigEndian(s.Port)
	raw.AnyService = conn.Flag(len(s.Services) == 0)
	raw.AnyServer = conn.Flag(len(s.Servers) == 0)
	for _, id := range s.Services {
		raw.Service[id] = 1
	}
	for _, id := range s.Servers {
		raw.Server[id] = 1
	}
	return raw
}

// Ring reads the records in the kernel.
type Ring struct {
	dir      *os.File
	pins     map[string]os.FileInfo // by path, as they were when the ring was opened
	mappings [][]byte
	control  *conn.RawTracer
	records  []conn.RawTraceRecord
	boot     time.Time // when the records' clock was 0

	isStarted    bool
	read         uint64    // number of the last record that was read or missed
	stalledSince time.Time // when the next record was first found incomplete, or zero
}

// Open opens the ring among the pinned maps in a directory. Until Start is called, Read returns all that the ring contains.
func Open(dir string) (_ *Ring, err error) {
	r := &Ring{pins: map[string]os.FileInfo{}, boot: time.Now().Add(-monotonic())}
	if r.dir, err = os.Open(dir); err != nil {
		return nil, fmt.Errorf("open the flight recorder: %w", err)
	}
	controls, err := mapValues[conn.RawTracer](r, controlPin)
	if err == nil {
		r.control = &controls[0]
		r.records, err = mapValues[conn.RawTraceRecord](r, ringPin)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open the flight recorder in %s: %w", dir, err), r.Close())
	}
	return r, nil
}

// mapValues maps a pinned array into memory until the ring is closed.
func mapValues[T any](r *Ring, name string) (_ []T, err error) {
	path := filepath.Join(r.dir.Name(), name)
	if r.pins[path], err = os.Stat(path); err != nil {
		return nil, err
	}
	m, err := ebpf.LoadPinnedMap(path, nil)
	if err != nil {
		return nil, err
	}
	defer m.Close()
	if uintptr(m.ValueSize()) != unsafe.Sizeof(*new(T)) {
		return nil, errors.New("the gateway is running a different version than this command")
	}
	memory, err := unix.Mmap(m.FD(), 0, int(m.MaxEntries()*m.ValueSize()), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	r.mappings = append(r.mappings, memory)
	return unsafe.Slice((*T)(unsafe.Pointer(&memory[0])), m.MaxEntries()), nil
}

func monotonic() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &t) // cannot fail
	return time.Duration(t.Nano())
}

// Start makes the data plane record the selected connections, including those that open later. The caller must then call
// Renew and Read regularly. The data plane has only one selection, so Start fails while another trace runs.
func (r *Ring) Start(s Selection) error {
	if err := unix.Flock(int(r.dir.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return fmt.Errorf("another trace is running on this gateway: %w", err)
	}
	r.isStarted = true
	atomic.StoreUint64(&r.control.Until, 0) // a killed reader may have left the recorder on
	r.control.Selection = s.encode()
	r.read = atomic.LoadUint64(&r.control.Last)
	atomic.StoreUint64(&r.control.Until, uint64(monotonic()+readerTimeout))
	return nil
}

// Renew keeps the recorder on. It returns an error if the recording has ended, because silence would look like an idle client.
func (r *Ring) Renew() error {
	for path, was := range r.pins {
		if now, err := os.Stat(path); err != nil || !os.SameFile(was, now) {
			return errors.New("the trace has ended because the gateway was stopped or upgraded")
		}
	}
	if atomic.SwapUint64(&r.control.Until, uint64(monotonic()+readerTimeout)) == 0 {
		return fmt.Errorf("the trace has ended because this command was blocked for more than %v", readerTimeout)
	}
	return nil
}

// Read returns the new records, and a gap wherever records were overwritten. It does not wait.
func (r *Ring) Read() (all []*Record) {
	last, size := atomic.LoadUint64(&r.control.Last), uint64(len(r.records))
	if unread := last - r.read; unread > size {
		all = withGap(all, unread-size)
		r.read = last - size
	}
	for ; r.read < last; r.read++ {
		record := r.copyRecord(r.read + 1)
		switch {
		case record == nil && r.mayComplete(r.read+1):
			return all
		case record == nil:
			all = withGap(all, 1)
		case record.IsSelected != 0 || !r.isStarted:
			all = append(all, record)
		}
		r.stalledSince = time.Time{}
	}
	return all
}

// copyRecord returns nil if the record is incomplete, or was overwritten before or during the copy.
func (r *Ring) copyRecord(number uint64) *Record {
	shared := &r.records[number%uint64(len(r.records))]
	if atomic.LoadUint64(&shared.Number) != number {
		return nil
	}
	record := &Record{RawTraceRecord: *shared}
	if !atomic.CompareAndSwapUint64(&shared.Number, number, number) { // unlike a load, this cannot overtake the copy
		return nil
	}
	record.At = r.boot.Add(time.Duration(record.Time))
	record.Redact()
	return record
}

// mayComplete reports whether the data plane may still be writing a record, so that the next Read can get it.
func (r *Ring) mayComplete(number uint64) bool {
	if r.stalledSince.IsZero() {
		r.stalledSince = time.Now()
	}
	isOverwritten := atomic.LoadUint64(&r.control.Last)-number >= uint64(len(r.records))
	return !isOverwritten && time.Since(r.stalledSince) < writerTimeout
}

func withGap(all []*Record, missed uint64) []*Record {
	if len(all) == 0 || all[len(all)-1].Missed == 0 {
		all = append(all, &Record{})
	}
	all[len(all)-1].Missed += missed
	return all
}

// Close ends the recording that Start started and releases the ring.
func (r *Ring) Close() (err error) {
	if r.isStarted {
		atomic.StoreUint64(&r.control.Until, 0)
	}
	for _, memory := range r.mappings {
		err = errors.Join(err, unix.Munmap(memory))
	}
	return errors.Join(err, r.dir.Close())
}
