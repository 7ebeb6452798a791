package datapath

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	netlab "sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/bpffs"
	"sttcp/proxy/types/catalog"
)

// timeout is how long a test waits for an expected event before it fails.
const timeout = 20 * time.Second

// host is a machine of the lab, with methods that end the test after an error.
type host struct {
	*netlab.Host
	repair func() error // see unplug
}

// newHost returns a machine without cables.
func newHost(t *testing.T) *host {
	t.Helper()
	return &host{Host: labtest.EmptyHost(t)}
}

// do calls f in the host's network namespace. Sockets that f creates belong to this namespace.
func (h *host) do(t *testing.T, f func() error) {
	t.Helper()
	labtest.Must(t, h.Do(f))
}

// addr adds addresses to an interface, and sets it up.
func (h *host) addr(t *testing.T, dev string, addrs ...string) {
	t.Helper()
	commands := "link set " + dev + " up"
	for _, a := range addrs {
		commands += "\naddr add " + a + " dev " + dev
		if strings.Contains(a, ":") {
			commands += " nodad"
		}
	}
	labtest.Must(t, h.IP("%s", commands))
}

// The lab's networks.
const clientNet, serverNet = 1, 2

// lab has a client, a gateway and two servers. The gateway's eth0 is in clientNet with the virtual IP, its eth1 in serverNet.
type lab struct {
	*netlab.Lab
	client, gateway *host
	server          []*host
}

func newLab(t *testing.T, offloads bool) *lab {
	t.Helper()
	client := netlab.Spec{Name: "client", Number: 2, Networks: []int{clientNet}}
	l := &lab{Lab: labtest.New(t, netlab.Options{Hosts: []netlab.Spec{client}, NoOffloads: !offloads})}
	l.client = &host{Host: l.Host("client")}
	l.gateway = l.addGateway(t, 1)
	l.addServer(t)
	l.addServer(t)
	return l
}

func (l *lab) add(t *testing.T, s netlab.Spec) *host {
	t.Helper()
	h, err := l.AddHost(s)
	labtest.Must(t, err)
	return &host{Host: h}
}

// addGateway adds a host that has the virtual IP, and whose own addresses end in a number.
func (l *lab) addGateway(t *testing.T, number int) *host {
	t.Helper()
	h := l.add(t, netlab.Spec{Name: fmt.Sprint("g", number), Number: number, Networks: []int{clientNet, serverNet}})
	h.addr(t, "eth0", vip4.String(), vip6.String())
	return h
}

func (l *lab) addServer(t *testing.T) {
	t.Helper()
	i := len(l.server)
	h := l.add(t, netlab.Spec{Name: fmt.Sprint("s", i), Number: 11 + i, Networks: []int{serverNet}})
	h.routeVia(t, l.gateway, netip.MustParsePrefix("10.1.0.0/24"), netip.MustParsePrefix("fd01::/64"))
	l.server = append(l.server, h)
}

// routeVia makes a host send packets for some prefixes to a neighbour in its first network. It does not start the program ip,
// because on an emulated machine that would turn each takeover into an outage of seconds.
func (h *host) routeVia(t *testing.T, next *host, prefixes ...netip.Prefix) {
	t.Helper()
	for _, to := range prefixes {
		via := netlab.IPv6(h.Networks[0], next.Number)
		if to.Addr().Is4() {
			via = netlab.IPv4(h.Networks[0], next.Number)
		}
		destination := &net.IPNet{IP: to.Addr().AsSlice(), Mask: net.CIDRMask(to.Bits(), to.Addr().BitLen())}
		labtest.Must(t, h.Do(func() error { return netlink.RouteReplace(&netlink.Route{Dst: destination, Gw: via.AsSlice()}) }))
	}
}

// hostPrefix returns the prefix that contains only one address.
func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// unplug pulls the host's cable, until replug is called.
func (h *host) unplug(t *testing.T) {
	t.Helper()
	var err error
	h.repair, err = h.Unplug()
	labtest.Must(t, err)
}

func (h *host) replug(t *testing.T) {
	t.Helper()
	labtest.Must(t, h.repair())
}

// port is the service's port. Legs can have the same number as their source port.
const port = firstPort + 2

var (
	vip4 = netlab.IPv4(clientNet, 100)
	vip6 = netlab.IPv6(clientNet, 100)
)

// open loads the data plane on the gateway, and configures a service for IPv4 and one for IPv6.
func (l *lab) open(t *testing.T, change func(*Service)) *Datapath {
	t.Helper()
	d := l.load(t, Config{Dir: pinDir(t), Connections: 64, hasNoReserve: true})
	l.serve(t, d, change)
	l.admit(t, d)
	return d
}

// load loads the data plane on the gateway and attaches it to the interfaces, without services.
func (l *lab) load(t *testing.T, cfg Config) *Datapath {
	t.Helper()
	var d *Datapath
	l.gateway.do(t, func() (err error) {
		if d, err = Open(cfg); err != nil {
			return err
		}
		_, err = d.Network.Attach(l.interfaces(t))
		return err
	})
	t.Cleanup(func() { d.Close() })
	return d
}

// interfaces returns the indexes of the gateway's interfaces, except the data plane's own. Call it in the gateway's namespace.
func (l *lab) interfaces(t *testing.T) []int {
	t.Helper()
	var all []int
	for _, name := range []string{"lo", "eth0", "eth1"} {
		i, err := net.InterfaceByName(name)
		if err != nil {
			t.Error(err)
			continue
		}
		all = append(all, i.Index)
	}
	return all
}

func (l *lab) serve(t *testing.T, d *Datapath, change func(*Service)) {
	t.Helper()
	var services []Service
	for id, vip := range []netip.Addr{vip4, vip6} {
		s := Service{
			ID: uint16(id), Destinations: []netip.Addr{vip}, Ports: []configs.PortRange{{First: port, Last: port}}, Legs: 2,
		}
		for i := range l.server {
			a := netip.MustParseAddr(fmt.Sprintf([]string{"10.2.0.%d", "fd02::%d"}[id], 11+i))
			s.Servers = append(s.Servers, serverAt(i, a))
		}
		if change != nil {
			change(&s)
		}
		useSources(&s, netip.MustParseAddr("10.2.0.1"), netip.MustParseAddr("fd02::1"))
		services = append(services, s)
	}
	if err := d.Services.SetServices(services); err != nil {
		t.Fatal(err)
	}
}

// serverAt returns a server with the usual keys.
func serverAt(id int, address netip.Addr) Server {
	keys := configs.Server{Name: fmt.Sprint("s", id), Address: address, Weight: 1}
	return Server{Server: catalog.Server{Server: keys, ID: uint16(id)}}
}

// useSources gives the servers that have no source address the one of their IP version.
func useSources(s *Service, ip4, ip6 netip.Addr) {
	for i := range s.Servers {
		switch server := &s.Servers[i]; {
		case server.Source.IsValid():
		case server.Address.Is4():
			server.Source = ip4
		default:
			server.Source = ip6
		}
	}
}

// admit creates the listening sockets that record each SYN as admitted.
func (l *lab) admit(t *testing.T, d *Datapath) {
	t.Helper()
	var listeners []int
	for _, local := range []string{"127.0.0.1:0", "[::1]:0"} {
		l.gateway.listen(t, netip.MustParseAddrPort(local), func(_, _ string, c syscall.RawConn) (err error) {
			e := c.Control(func(fd uintptr) {
				listeners = append(listeners, int(fd))
				err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_BPF, d.Network.AdmissionFilter().FD())
			})
			return errors.Join(e, err)
		})
	}
	l.gateway.do(t, func() error { return d.Network.Steer(listeners, nil) })
}

// sendHeartbeats tells a data plane that its daemon runs, until the test ends.
func sendHeartbeats(t *testing.T, d *Datapath) {
	var running sync.WaitGroup
	running.Go(func() {
		beat := time.Tick(100 * time.Millisecond)
		for t.Context().Err() == nil && d.Heartbeater.Heartbeat(false) == nil {
			<-beat
		}
	})
	t.Cleanup(running.Wait)
}

// pinDir returns a directory for pinned maps, which is removed after the test.
func pinDir(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "bpf")
	t.Cleanup(func() {
		if err := bpffs.Dir(dir).Remove(); err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Error(err)
		}
	})
	return dir
}

func (h *host) listen(t *testing.T, at netip.AddrPort, control func(string, string, syscall.RawConn) error) net.Listener {
	t.Helper()
	var ln net.Listener
	lc := net.ListenConfig{KeepAlive: -1, Control: control}
	lc.SetMultipathTCP(false)
	h.do(t, func() (err error) {
		ln, err = lc.Listen(context.Background(), "tcp", at.String())
		return err
	})
	t.Cleanup(func() { ln.Close() })
	return ln
}

func (h *host) dial(t *testing.T, to netip.AddrPort) *net.TCPConn {
	t.Helper()
	c, err := h.connect(to)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func (h *host) connect(to netip.AddrPort) (*net.TCPConn, error) {
	d := net.Dialer{Timeout: timeout, KeepAlive: -1}
	var c net.Conn
	err := h.Do(func() (err error) {
		c, err = d.Dial("tcp", to.String())
		return err
	})
	if err != nil {
		return nil, err
	}
	return c.(*net.TCPConn), nil
}

// versions runs a test once for IPv4 and once for IPv6.
func versions(t *testing.T, f func(t *testing.T, vip netip.AddrPort)) {
	t.Helper()
	t.Run("IPv4", func(t *testing.T) { f(t, netip.AddrPortFrom(vip4, port)) })
	t.Run("IPv6", func(t *testing.T) { f(t, netip.AddrPortFrom(vip6, port)) })
}
