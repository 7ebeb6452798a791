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

// newBook returns a book in a plain file, and a host for its sockets.
func newBook(t *testing.T) (*Book, *lab.Host) {
	t.Helper()
	host := labtest.EmptyHost(t)
	file, err := os.Create(filepath.Join(t.TempDir(), "tickets"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if err := file.Truncate(int64(unsafe.Sizeof(memory{}))); err != nil {
		t.Fatal(err)
	}
	book, err := Open(file)
	if err != nil {
		t.Fatal(err)
	}
	return book, host
}

// issueOne issues a ticket for a new socket. Call it in the host's namespace.
func issueOne(t *testing.T, book *Book, service uint16) (*page, uint64, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, 0, err
	}
	t.Cleanup(func() { unix.Close(fd) })
	return book.issue(fd, Ticket{Service: service})
}

func TestObstacles(t *testing.T) {
	for name, prepare := range map[string]func(*Book) error{
		"the next address is the broadcast address": func(b *Book) error {
			b.memory.serial.Store(sources - 2)
			return nil
		},
		"a program listens at the port": func(*Book) error {
			ln, err := net.ListenTCP("tcp", &net.TCPAddr{Port: firstPort})
			t.Cleanup(func() { ln.Close() })
			return err
		},
		"crashed workers have left all pages": func(b *Book) error {
			for i := range b.memory.pages {
				b.memory.pages[i].owner.Store(uint64(writing + i%2))
			}
			return nil
		},
	} {
		book, host := newBook(t)
		err := host.Do(func() error {
			if err := prepare(book); err != nil {
				return err
			}
			p, owner, err := issueOne(t, book, 7)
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
	book, host := newBook(t)
	var issued [8]*page
	for i := range issued {
		book.memory.serial.Store(uint64(i) * pages)
		err := host.Do(func() (err error) {
			issued[i], _, err = issueOne(t, book, uint16(i))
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
	book, host := newBook(t)
	err := host.Do(func() error {
		_, err := book.Dial(t.Context(), Ticket{})
		return err
	})
	if !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("got %v, want a refusal", err)
	}
	for i := range book.memory.pages {
		if owner := book.memory.pages[i].owner.Load(); owner != free {
			t.Errorf("page %d has the owner %x", i, owner)
		}
	}
}

func TestServerOf(t *testing.T) {
	if server, ok := ServerOf(StandIn(1023)); server != 1023 || !ok {
		t.Errorf("got %d, %v", server, ok)
	}
	for _, other := range []netip.Addr{Door.Addr(), netip.MustParseAddr("10.78.0.1"), netip.MustParseAddr("::7f4e:1"), {}} {
		if _, ok := ServerOf(other); ok {
			t.Errorf("%v is a stand-in", other)
		}
	}
}
