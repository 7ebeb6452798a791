// Package ticket lets the worker, which terminates TLS and SSH, open a connection through the data plane on behalf of a
// client.
//
// The worker has no privileges, so it cannot connect from the client's address. Instead it writes a ticket to memory that it shares with
// the data plane and connects to the loopback address Rendezvous. The ticket names the worker's socket, the real client and the service.
// The data plane opens one connection for each ticket (proxy/dataplane/bpf/tc/termination.h) and refuses a SYN without a ticket.
package ticket

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"
	"unsafe"

	"sttcp/proxy/types/conn"

	"golang.org/x/sys/unix"
)

// AnyServer lets the data plane choose the servers of a connection.
const AnyServer uint16 = 1<<16 - 1

// Ticket describes a connection that the data plane must open.
type Ticket struct {
	RealClient conn.RealClient
	Service    uint16 // catalog.Service.ID with AnyServer, otherwise catalog.Service.DirectID
	Server     uint16 // ID of the only server, or AnyServer
	// DataPort replaces the server's port for an FTP data connection.
	DataPort uint16
}

// The addresses of the data plane on the loopback interface.
var (
	// Rendezvous is the address to which the worker connects.
	Rendezvous = netip.MustParseAddrPort("127.77.0.1:4")
	// LegSource is the address from which the data plane connects to re-encryptors.
	LegSource = netip.MustParseAddr("127.77.0.2")
)

// Reencryptor returns the loopback address of a server's re-encryptor. With tls.servers, the data plane sends plaintext to this
// address, where the worker encrypts it for the real server.
func Reencryptor(server uint16) netip.Addr {
	return netip.AddrFrom4([4]byte{127, 78, byte(server >> 8), byte(server)})
}

// ServerOf returns the ID of the server whose re-encryptor has the given address. It returns false for other addresses.
func ServerOf(address netip.Addr) (server uint16, ok bool) {
	bytes := address.As16()
	server = binary.BigEndian.Uint16(bytes[14:])
	return server, address.Unmap() == Reencryptor(server)
}

const (
	pages     = 4096       // TICKETS in termination.h
	sources   = 1 << 23    // number of the worker's source addresses
	sourceNet = 0x7f800000 // the first of them, 127.128.0.0
	broadcast = 0x7fffffff // the last of them, which no socket can have

	// The worker's source ports lie above Linux's default ephemeral range. A bound port is unavailable to other programs'
	// connections, so all sockets of a worker share one port, and differ in their source addresses.
	firstPort = 61004
	ports     = 1<<16 - firstPort

	overwriteAfter = 16 // attempts before issue overwrites an unused ticket, such as a crashed worker's
	maxAttempts    = 64
)

// The values of ticketSlot.owner that name no socket.
const (
	free    = 0
	writing = 1
)

// ticketSlot holds one ticket. It mirrors the C struct ticket.
type ticketSlot struct {
	owner            atomic.Uint64 // the socket's address << 16 | its port
	from, to         [16]byte
	fromPort, toPort [2]byte
	service, server  uint16
	announced        [16]byte
	announcedPort    [2]byte
	isCheck          bool
	_                byte
	dataPort         [2]byte
}

// sharedTable mirrors the C struct ticket_registry.
type sharedTable struct {
	serial atomic.Uint64
	slots  [pages]ticketSlot
}

// Registry contains the tickets. All workers share it. Its methods may be called concurrently.
type Registry struct {
	sharedTable *sharedTable
	port        atomic.Uint32 // offset from firstPort
}

// Open maps the file from Datapath.Tickets into the process, for the rest of its life. The caller may close the file.
func Open(file *os.File) (*Registry, error) {
	shared, err := unix.Mmap(int(file.Fd()), 0, int(unsafe.Sizeof(sharedTable{})), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map the tickets: %w", err)
	}
	registry := &Registry{sharedTable: (*sharedTable)(unsafe.Pointer(unsafe.SliceData(shared)))}
	registry.sharedTable.serial.CompareAndSwap(0, rand.Uint64N(sources)) // sockets of a previous registry may still exist
	return registry, nil
}

// Dial opens a connection to the data plane. It returns when a server has accepted it. The error wraps ECONNREFUSED if all
// servers refuse it, or if the data plane does not serve the service. Silent servers keep it waiting until ctx ends.
func (r *Registry) Dial(ctx context.Context, t Ticket) (*net.TCPConn, error) {
	var issued *ticketSlot
	var owner uint64
	dialer := net.Dialer{KeepAlive: -1, Control: func(_, _ string, raw syscall.RawConn) (err error) {
		failed := raw.Control(func(fd uintptr) { issued, owner, err = r.issue(int(fd), t) })
		return errors.Join(failed, err)
	}}
	conn, err := dialer.DialContext(ctx, "tcp4", Rendezvous.String())
	if issued != nil {
		issued.owner.CompareAndSwap(owner, free) // unless the data plane already did
	}
	if err != nil {
		return nil, fmt.Errorf("connect to the data plane: %w", err)
	}
	return conn.(*net.TCPConn), nil
}

// issue binds a socket, and then writes a ticket for its address and port. No other socket can have these, so no other
// user of the host can use the ticket.
func (r *Registry) issue(fd int, t Ticket) (issued *ticketSlot, owner uint64, err error) {
	for attempt := range maxAttempts {
		serial := r.sharedTable.serial.Add(1)
		address, port := sourceNet|uint32(serial%sources), firstPort+r.port.Load()
		p := &r.sharedTable.slots[serial%pages]
		if address == broadcast || !p.claim(attempt >= overwriteAfter) {
			continue
		}
		at := &unix.SockaddrInet4{Port: int(port)}
		binary.BigEndian.PutUint32(at.Addr[:], address)
		if err = unix.Bind(fd, at); err == nil {
			owner = uint64(address)<<16 | uint64(port)
			p.write(t, owner)
			return p, owner, nil
		}
		p.owner.Store(free)
		if !errors.Is(err, unix.EADDRINUSE) {
			return nil, 0, fmt.Errorf("bind a socket for a ticket: %w", err)
		}
		r.port.Store(rand.Uint32N(ports)) // another program may be listening on this port
	}
	return nil, 0, errors.New("no ticket is free")
}

// claim makes the caller the only writer of a slot.
func (s *ticketSlot) claim(replaces bool) bool {
	was := s.owner.Load()
	isAvailable := was == free || replaces && was != writing
	return isAvailable && s.owner.CompareAndSwap(was, writing)
}

// write fills a claimed slot. The owner comes last, because it makes the ticket valid.
func (s *ticketSlot) write(t Ticket, owner uint64) {
	s.from = t.RealClient.From.Addr().As16()
	s.to = t.RealClient.To.Addr().As16()
	binary.BigEndian.PutUint16(s.fromPort[:], t.RealClient.From.Port())
	binary.BigEndian.PutUint16(s.toPort[:], t.RealClient.To.Port())
	s.service = t.Service
	s.server = t.Server
	s.announced = t.RealClient.Announced.Addr().As16()
	binary.BigEndian.PutUint16(s.announcedPort[:], t.RealClient.Announced.Port())
	s.isCheck = t.RealClient.IsCheck
	binary.BigEndian.PutUint16(s.dataPort[:], t.DataPort)
	s.owner.Store(owner)
}
