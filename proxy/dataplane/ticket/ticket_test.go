package ticket

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
)

// These tests have no data plane. Those in proxy/dataplane/datapath show that it understands the tickets.

// newRegistry returns a registry in a plain file, and a host for its sockets.
func newRegistry(t *testing.T) (*Registry, *lab.Host) {
	t.Helper()
	host := labtest.EmptyHost(t)
	file, err := os.Create(filepath.Join(t.TempDir(), "tickets"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if err := file.Truncate(int64(unsafe.Sizeof(sharedTable{}))); err != nil {
		t.Fatal(err)
	}
	registry, err := Open(file)
	if err != nil {
		t.Fatal(err)
	}
	return registry, host
}

// issueOne issues a ticket for a new socket. Call it in the host's namespace.
func issueOne(t *testing.T, registry *Registry, service uint16) (*ticketSlot, uint64, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, 0, err
	}
	t.Cleanup(func() { unix.Close(fd) })
	return registry.issue(fd, Ticket{Service: service})
}

func TestObstacles(t *testing.T) {
	for name, prepare := range map[string]func(*Registry) error{
		"the next address is the broadcast address": func(b *Registry) error {
			b.sharedTable.serial.Store(sources - 2)
			return nil
		},
		"a program listens at the port": func(*Registry) error {
			ln, err := net.ListenTCP("tcp", &net.TCPAddr{Port: firstPort})
			t.Cleanup(func() { ln.Close() })
			return err
		},
		"crashed workers have left all pages": func(b *Registry) error {
			for i := range b.sharedTable.slots {
				b.sharedTable.slots[i].owner.Store(uint64(writing + i%2))
			}
			return nil
		},
	} {
		registry, host := newRegistry(t)
		err := host.Do(func() error {
			if err := prepare(registry); err != nil {
				return err
			}
			p, owner, err := issueOne(t, registry, 7)
			if err == nil && (p.service != 7 || owner>>16 == broadcast) {
				t.Errorf("%s: the ticket has service %d and owner %x", name, p.service, owner)
			}
			return err
		})
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A ticket that still waits for its SYN is not replaced when the serial numbers come round.
func TestWaitingTicketsStay(t *testing.T) {
	registry, host := newRegistry(t)
	var issued [8]*ticketSlot
	for i := range issued {
		registry.sharedTable.serial.Store(uint64(i) * pages)
		err := host.Do(func() (err error) {
			issued[i], _, err = issueOne(t, registry, uint16(i))
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for i, p := range issued {
		if p.service != uint16(i) {
			t.Errorf("ticket %d has replaced ticket %d", p.service, i)
		}
	}
}

func TestFailedDialLeavesNoTicket(t *testing.T) {
	registry, host := newRegistry(t)
	err := host.Do(func() error {
		_, err := registry.Dial(t.Context(), Ticket{})
		return err
	})
	if !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("got %v, want a refusal", err)
	}
	for i := range registry.sharedTable.slots {
		if owner := registry.sharedTable.slots[i].owner.Load(); owner != free {
			t.Errorf("page %d has the owner %x", i, owner)
		}
	}
}

func TestServerOf(t *testing.T) {
	if server, ok := ServerOf(Reencryptor(1023)); server != 1023 || !ok {
		t.Errorf("got %d, %v", server, ok)
	}
	for _, other := range []netip.Addr{Rendezvous.Addr(), netip.MustParseAddr("10.78.0.1"), netip.MustParseAddr("::7f4e:1"), {}} {
		if _, ok := ServerOf(other); ok {
			t.Errorf("%v is a stand-in", other)
		}
	}
}
