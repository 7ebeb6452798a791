package datapath

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/lab/labtest"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// patience is how long a test waits for an expected event before it fails.
const patience = 20 * time.Second

func needRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root to load eBPF programs")
	}
}

// host is a machine without cables. It is removed when the test ends.
type host struct {
	try func(f func() error) error // calls f in the host's network namespace, and returns its error
	ns  netns.NsHandle             // to move interfaces into the host
}

func newHost(t *testing.T) *host {
	t.Helper()
	empty := labtest.EmptyHost(t)
	ns, err := netns.GetFromName(empty.Namespace)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ns.Close() })
	return &host{try: empty.Do, ns: ns}
}

// do calls f in the host's network namespace. Sockets that f creates belong to this namespace.
func (h *host) do(t *testing.T, f func() error) {
	t.Helper()
	if err := h.try(f); err != nil {
		t.Fatal(err)
	}
}

func (h *host) addr(t *testing.T, dev string, addrs ...string) {
	t.Helper()
	h.do(t, func() error {
		if _, err := setSysctl("net/ipv6/conf/"+dev+"/accept_dad", "0"); err != nil {
			return err
		}
		l, err := netlink.LinkByName(dev)
		if err != nil {
			return err
		}
		if err := netlink.LinkSetUp(l); err != nil {
			return err
		}
		for _, a := range addrs {
			parsed, err := netlink.ParseAddr(a)
			if err != nil {
				return err
			}
			if parsed.IP.To4() == nil {
				parsed.Flags = unix.IFA_F_NODAD
			}
			if err := netlink.AddrAdd(l, parsed); err != nil {
				return fmt.Errorf("add %s: %w", a, err)
			}
		}
		return nil
	})
}

// offloads switches the segmentation and checksum offloads of a network device on or off.
func (h *host) offloads(t *testing.T, dev string, on bool) {
	t.Helper()
	word := map[bool]string{true: "on", false: "off"}[on]
	h.do(t, func() error {
		out, err := exec.Command("ethtool", "-K", dev, "tso", word, "gso", word, "gro", word, "tx", word, "rx", word).CombinedOutput()
		if err != nil {
			return fmt.Errorf("ethtool: %w: %s", err, out)
		}
		return nil
	})
}

// lab is a network with a client, a gateway and two servers. The client is in another subnet than the servers.
// The virtual IP is 10.73.1.100 and fd73:1::100.
type lab struct {
	client, gateway *host
	net             *host // network namespace of the bridge that connects the gateway and the servers
	server          []*host
}

func newLab(t *testing.T, offloads bool) *lab {
	t.Helper()
	needRoot(t)
	l := &lab{client: newHost(t), gateway: newHost(t), net: newHost(t)}
	l.net.do(t, func() error {
		br := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}
		return errors.Join(netlink.LinkAdd(br), netlink.LinkSetUp(br))
	})
	l.gateway.do(t, func() error { return veth("c0", 100, l.client) })
	l.client.addr(t, "up", "10.73.1.2/24", "fd73:1::2/64")
	l.gateway.addr(t, "c0", "10.73.1.1/24", "fd73:1::1/64", "10.73.1.100/32", "fd73:1::100/128")
	l.client.offloads(t, "up", offloads)
	l.gateway.offloads(t, "c0", offloads)
	l.plug(t, "g", 100, l.gateway, offloads)
	l.gateway.addr(t, "up", "10.73.2.1/24", "fd73:2::1/64")
	l.addServer(t, offloads)
	l.addServer(t, offloads)
	return l
}

// plug connects a host to the bridge.
func (l *lab) plug(t *testing.T, name string, index int, h *host, offloads bool) {
	t.Helper()
	l.net.do(t, func() error {
		if err := veth(name, index, h); err != nil {
			return err
		}
		port, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		br, err := netlink.LinkByName("br0")
		return errors.Join(err, netlink.LinkSetMaster(port, br), netlink.LinkSetUp(port))
	})
	l.net.offloads(t, name, offloads)
	h.offloads(t, "up", offloads)
}

func (l *lab) addServer(t *testing.T, offloads bool) {
	t.Helper()
	h, i := newHost(t), len(l.server)
	l.server = append(l.server, h)
	l.plug(t, fmt.Sprintf("s%d", i), 101+i, h, offloads)
	h.addr(t, "up", fmt.Sprintf("10.73.2.%d/24", 11+i), fmt.Sprintf("fd73:2::%d/64", 11+i))
	h.do(t, func() error {
		for _, to := range []string{"10.73.1.0/24", "fd73:1::/64"} {
			_, dst, _ := net.ParseCIDR(to)
			gw := net.ParseIP("10.73.2.1")
			if dst.IP.To4() == nil {
				gw = net.ParseIP("fd73:2::1")
			}
			if err := netlink.RouteAdd(&netlink.Route{Dst: dst, Gw: gw}); err != nil {
				return err
			}
		}
		return nil
	})
}

// veth connects this host to a peer by a veth pair. The peer's interface is called "up". The two interface
// indexes must differ: otherwise the kernel takes the link for a physical one, and checks its carrier only once
// a second (linkwatch_urgent_event).
func veth(name string, index int, peer *host) error {
	err := netlink.LinkAdd(&netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: name, Index: index}, PeerName: "up", PeerNamespace: netlink.NsFd(peer.ns),
	})
	if err != nil {
		return fmt.Errorf("make veth %s: %w", name, err)
	}
	return nil
}

// cable connects a server's network cable, or disconnects it if `in` is false.
func (l *lab) cable(t *testing.T, server int, in bool) {
	t.Helper()
	l.net.do(t, func() error {
		port, err := netlink.LinkByName(fmt.Sprintf("s%d", server))
		if err != nil {
			return err
		}
		if in {
			return netlink.LinkSetUp(port)
		}
		return netlink.LinkSetDown(port)
	})
}

// port is the service's port. Legs can have the same number as their source port.
const port = firstPort + 2

var (
	vip4 = netip.MustParseAddr("10.73.1.100")
	vip6 = netip.MustParseAddr("fd73:1::100")
)

// open loads the plane on the gateway, and configures a service for IPv4 and one for IPv6.
func (l *lab) open(t *testing.T, change func(*Service)) *Datapath {
	t.Helper()
	d := l.load(t, Config{Dir: pinDir(t), Connections: 64})
	l.serve(t, d, change)
	l.admit(t, d)
	return d
}

// load loads the plane on the gateway and attaches it to the interfaces, without services.
func (l *lab) load(t *testing.T, cfg Config) *Datapath {
	t.Helper()
	var d *Datapath
	l.gateway.do(t, func() (err error) {
		if d, err = Open(cfg); err != nil {
			return err
		}
		_, err = d.Attach(l.interfaces(t))
		return err
	})
	t.Cleanup(func() { d.Close() })
	return d
}

// interfaces returns the indexes of the gateway's interfaces, except the plane's own. Call it in the gateway's namespace.
func (l *lab) interfaces(t *testing.T) []int {
	t.Helper()
	var all []int
	for _, name := range []string{"lo", "c0", "up"} {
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
			a := netip.MustParseAddr(fmt.Sprintf([]string{"10.73.2.%d", "fd73:2::%d"}[id], 11+i))
			s.Servers = append(s.Servers, Server{ID: uint16(i), Name: fmt.Sprintf("s%d", i), Addr: a})
		}
		if change != nil {
			change(&s)
		}
		useSources(&s, netip.MustParseAddr("10.73.2.1"), netip.MustParseAddr("fd73:2::1"))
		services = append(services, s)
	}
	if err := d.SetServices(services); err != nil {
		t.Fatal(err)
	}
}

// useSources gives the servers that have no source address the one of their IP version.
func useSources(s *Service, ip4, ip6 netip.Addr) {
	for i := range s.Servers {
		switch server := &s.Servers[i]; {
		case server.Source.IsValid():
		case server.Addr.Is4():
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
				err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_BPF, d.AdmissionFilter().FD())
			})
			return errors.Join(e, err)
		})
	}
	l.gateway.do(t, func() error { return d.Steer(listeners, nil) })
}

// pinDir returns a directory for pinned maps, which is removed after the test.
func pinDir(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "bpf")
	t.Cleanup(func() {
		if err := removeDir(dir); err != nil && !errors.Is(err, os.ErrNotExist) {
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
	d := net.Dialer{Timeout: patience, KeepAlive: -1}
	var c net.Conn
	err := h.try(func() (err error) {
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
