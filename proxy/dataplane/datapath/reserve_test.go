package datapath

import (
	"net"
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
)

// Of 66 slots or ports, one client network may have 64.
const reserveTestSize, mostOfClientNet = 66, 64

// isLocal reports whether the host accepts packets for an address. Linux adds the local route of a new IPv6 address in the
// background, even with nodad.
func (h *host) isLocal(addr net.IP) bool {
	var routes []netlink.Route
	err := h.Do(func() (err error) {
		routes, err = netlink.RouteGet(addr)
		return err
	})
	return err == nil && routes[0].Type == unix.RTN_LOCAL
}

func (l *lab) openWithReserve(t *testing.T, cfg Config) *Datapath {
	cfg.Dir = pinDir(t)
	d := l.load(t, cfg)
	l.serve(t, d, nil)
	l.admit(t, d)
	l.echo(t)
	return d
}

func establishedInTable(d *Datapath) uint32 { return atomic.LoadUint32(&d.table.loads.Share[0]) }

// A client network gains nothing by beginning all its handshakes before it completes the first.
func TestHandshakesAtOnceLeaveTheReserve(t *testing.T) {
	t.Parallel()
	for reason, cfg := range map[string]Config{
		"table_full": {Connections: reserveTestSize},
		"no_port":    {Connections: 256, fewerPorts: reserveTestSize},
	} {
		t.Run(reason, func(t *testing.T) {
			l := newLab(t, true)
			d := l.openWithReserve(t, cfg)
			l.dialMany(t, mostOfClientNet-1, service4)
			_, err := l.client.DropLeaving("tcp flags == ack")
			labtest.Must(t, err)
			first, second := l.client.dial(t, service4), l.client.dial(t, service4)
			echo(t, first, "hello")
			_, err = second.Write([]byte("hello"))
			labtest.Must(t, err)
			labtest.WaitFor(t, func() bool {
				n, err := d.CounterReader.Counters()
				return err == nil && n.Dropped[reason] > 0
			})
			if got := establishedInTable(d); got != mostOfClientNet {
				t.Errorf("%d connections are established, want %d", got, mostOfClientNet)
			}
		})
	}
}

// All addresses of an IPv6 network count together, and the end of a connection makes room again.
func TestOneNetworkLeavesTheReserve(t *testing.T) {
	t.Parallel()
	l := newLab(t, true)
	d := l.openWithReserve(t, Config{Connections: reserveTestSize})
	service6 := netip.AddrPortFrom(vip6, port)
	all := l.dialMany(t, mostOfClientNet, service6)

	sibling := addrPort(all[0].LocalAddr()).Addr().As16()
	sibling[8]++
	l.client.addr(t, "eth0", netip.AddrFrom16(sibling).String()+"/64")
	labtest.WaitFor(t, func() bool { return l.client.isLocal(sibling[:]) })
	err := l.client.Do(func() error {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: sibling[:]}, Timeout: timeout}
		_, err := dialer.Dial("tcp", service6.String())
		return err
	})
	wantRefusal(t, d, err, "table_full")

	hangUp(t, all[0])
	labtest.WaitFor(t, func() bool { return establishedInTable(d) < mostOfClientNet })
	l.dialMany(t, 1, service6)
	l.dialMany(t, reserveTestSize-mostOfClientNet, service4)
}
