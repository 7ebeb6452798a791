package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/vishvananda/netns"
)

// Networks of the standard hosts. Network N is 10.N.0.0/24 and fd0N::/64.
const (
	LAN     = 9 // gateways, servers, a client
	Outside = 8 // the client rc, behind the router
)

// The virtual IPs. No host has them until a gateway adds them.
var (
	VIP4 = IPv4(LAN, 100)
	VIP6 = IPv6(LAN, 100)
)

// IPv4 returns 10.NETWORK.0.NUMBER.
func IPv4(network, number int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(network), 0, byte(number)})
}

// IPv6 returns fd0NETWORK::NUMBER, such as fd09::11.
func IPv6(network, number int) netip.Addr {
	return netip.MustParseAddr(fmt.Sprintf("fd%02d::%d", network, number))
}

// Spec describes a host. It has an interface in each of its networks: eth0, eth1 and so on.
type Spec struct {
	Name     string
	Number   int // the last part of its addresses
	Networks []int
	Router   bool // it forwards packets
}

// routerNumber is the number of the default router in each network.
const routerNumber = 254

var standard = []Spec{
	{"client", 10, []int{LAN}, false},
	{"rc", 10, []int{Outside}, false},
	{"router", routerNumber, []int{LAN, Outside}, true},
	{"g1", 1, []int{LAN}, true},
	{"g2", 2, []int{LAN}, true},
	{"w1", 3, []int{LAN}, false},
	{"g3", 4, []int{LAN}, true},
	{"g4", 5, []int{LAN}, true},
	{"haproxy", 20, []int{LAN}, false},
	{"s1", 11, []int{LAN}, false},
	{"s2", 12, []int{LAN}, false},
	{"s3", 13, []int{LAN}, false},
	{"s4", 14, []int{LAN}, false},
	{"s5", 15, []int{LAN}, false},
	{"s6", 16, []int{LAN}, false},
}

// Standard returns the standard hosts with these names.
func Standard(names ...string) (list []Spec) {
	for _, name := range names {
		for _, s := range standard {
			if s.Name == name {
				list = append(list, s)
			}
		}
	}
	return list
}

// Host is a machine of the lab.
type Host struct {
	Spec
	Lab       *Lab
	Namespace string // for `ip netns exec`

	relayPort string // the bridge port of a Path with relays; otherwise empty
}

// interfaceSysctls make addresses usable at once, and a host independent of the machine's settings.
// Each is set for "all" and "default".
var interfaceSysctls = []string{
	"net.ipv4.conf.%s.rp_filter=0", "net.ipv4.conf.%s.accept_redirects=0", "net.ipv4.conf.%s.send_redirects=0",
	"net.ipv6.conf.%s.disable_ipv6=0", "net.ipv6.conf.%s.accept_redirects=0", "net.ipv6.conf.%s.accept_ra=0",
	"net.ipv6.conf.%s.router_solicitations=0", "net.ipv6.conf.%s.accept_dad=0", "net.ipv6.conf.%s.dad_transmits=0",
	"net.ipv6.conf.%s.keep_addr_on_down=1",
}

func (l *Lab) addHost(s Spec) (*Host, error) {
	h, err := l.addNamespace(s.Name)
	if err != nil {
		return nil, err
	}
	h.Spec = s
	l.Hosts = append(l.Hosts, h)
	settings := []string{"net.ipv4.tcp_rmem=4096 131072 33554432", "net.ipv4.tcp_wmem=4096 16384 4194304"}
	for _, s := range interfaceSysctls {
		settings = append(settings, fmt.Sprintf(s, "all"), fmt.Sprintf(s, "default"))
	}
	if s.Router {
		settings = append(settings, "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
	}
	if cc := l.opt.CongestionControl; cc != "" {
		err = h.SetCongestionControl(cc)
	}
	return h, errors.Join(err, h.Sysctl(settings...), h.IP("link set lo up"), h.Plug())
}

// SetCongestionControl chooses the algorithm of the host's future connections, also for programs that already listen.
func (h *Host) SetCongestionControl(name string) error {
	return errors.Join(allowCongestionControl(name), h.Sysctl("net.ipv4.tcp_congestion_control="+name))
}

// Plug creates the host's interfaces and connects them to the networks, with addresses and routes.
func (h *Host) Plug() error {
	for i := range h.Networks {
		if err := h.plug(i); err != nil {
			return err
		}
	}
	if len(h.Networks) > 1 {
		return nil
	}
	return h.IP("route add default via %v\nroute add default via %v", IPv4(h.Networks[0], routerNumber), IPv6(h.Networks[0], routerNumber))
}

// Connect gives the host an interface in a further network. Its default routes stay.
func (h *Host) Connect(network int) error {
	h.Networks = append(slices.Clip(h.Networks), network)
	if err := h.plug(len(h.Networks) - 1); err != nil {
		return err
	}
	return h.Lab.waitCables()
}

// plug creates interface i with its addresses, and connects it to its network.
func (h *Host) plug(i int) error {
	network, port, dev := h.Networks[i], h.port(i), fmt.Sprintf("eth%d", i)
	card, build := dev, ""
	if h.Lab.opt.Interfaces != "" {
		card = fmt.Sprintf("card%d", i)
		build = fmt.Sprintf(h.Lab.opt.Interfaces+"\nlink set card%[1]d up\n", i)
	}
	err := errors.Join(
		h.Lab.addBridge(network),
		h.Lab.net.IP("link add %s up master net%d type veth peer name %s netns %s", port, network, card, h.Namespace),
		h.IP(build+"addr add %v/24 dev %s\naddr add %v/64 dev %[2]s nodad\nlink set %[2]s up",
			IPv4(network, h.Number), dev, IPv6(network, h.Number)))
	if err == nil && h.Lab.opt.NoOffloads {
		err = errors.Join(h.noOffloads(dev), h.Lab.net.noOffloads(port))
	} else if err == nil && h.hasCards() {
		err = h.emulateCard(card, port)
	}
	return err
}

// addBridge gives a network its switch, unless it has one.
func (l *Lab) addBridge(network int) error {
	if slices.Contains(l.bridges, network) {
		return nil
	}
	l.bridges = append(l.bridges, network)
	return l.net.IP("link add net%d up type bridge mcast_snooping 0", network)
}

// port returns the name of the bridge port to which interface i is connected.
func (h *Host) port(i int) string { return fmt.Sprintf("%s.%d", h.Name, i) }

func (h *Host) noOffloads(dev string) error {
	_, err := h.Run(context.Background(), "ethtool", "-K", dev, "rx", "off", "tx", "off", "tso", "off", "gso", "off", "gro", "off")
	return err
}

// Addr4 returns the host's IPv4 address in its first network.
func (h *Host) Addr4() netip.Addr { return IPv4(h.Networks[0], h.Number) }

// Addr6 returns the host's IPv6 address in its first network.
func (h *Host) Addr6() netip.Addr { return IPv6(h.Networks[0], h.Number) }

// File returns the path of a file for the host's programs, in the lab's directory.
func (h *Host) File(name string) string { return filepath.Join(h.Lab.Dir, h.Name+"-"+name) }

// Do calls f in the host's network. Sockets and processes that f makes belong to the host;
// goroutines that f starts do not.
func (h *Host) Do(f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	own, err := netns.Get()
	if err != nil {
		return fmt.Errorf("get network namespace: %w", err)
	}
	defer own.Close()
	if err := h.moveThread(); err != nil {
		return err
	}
	defer func() {
		if err := netns.Set(own); err != nil {
			panic(err) // this thread would stay in the host's namespace
		}
	}()
	return f()
}

// Enter moves the calling goroutine into the host's network namespace permanently. The thread ends with the goroutine, so the
// caller may also change other attributes of the thread, such as capabilities. Prefer Do, and do not use Enter in a process
// that calls Start: the kernel kills a program when the thread that has started it ends.
func (h *Host) Enter() error {
	runtime.LockOSThread()
	return h.moveThread()
}

// moveThread moves the calling thread into the host's network. The goroutine must be locked to it.
func (h *Host) moveThread() error {
	ns, err := netns.GetFromName(h.Namespace)
	if err != nil {
		return fmt.Errorf("find network namespace %s: %w", h.Namespace, err)
	}
	defer ns.Close()
	if err := netns.Set(ns); err != nil {
		return fmt.Errorf("enter network namespace %s: %w", h.Namespace, err)
	}
	return nil
}

// Dial connects from the host to an IP address and port.
func (h *Host) Dial(ctx context.Context, network, addr string) (c net.Conn, err error) {
	err = h.Do(func() error {
		c, err = new(net.Dialer).DialContext(ctx, network, addr)
		return err
	})
	return c, err
}

// Run runs a command in the host and returns its output. An error also contains the output.
func (h *Host) Run(ctx context.Context, name string, args ...string) (string, error) {
	return h.run(exec.CommandContext(ctx, name, args...))
}

func (h *Host) run(cmd *exec.Cmd) (string, error) {
	var out []byte
	err := h.Do(func() (err error) {
		out, err = cmd.CombinedOutput()
		return err
	})
	if err != nil {
		return string(out), fmt.Errorf("run %v in %s: %w: %s", cmd, h.Name, err, out)
	}
	return string(out), nil
}

// IP runs commands of ip(8), one a line, in the host.
func (h *Host) IP(format string, args ...any) error {
	cmd := exec.Command("ip", "-batch", "-")
	commands := fmt.Sprintf(format, args...)
	cmd.Stdin = strings.NewReader(commands + "\n")
	if _, err := h.run(cmd); err != nil {
		return fmt.Errorf("%s: %w", commands, err)
	}
	return nil
}

// Sysctl changes network settings of the host, each given as "net.KEY=VALUE".
func (h *Host) Sysctl(settings ...string) error {
	return h.Do(func() error {
		var errs []error
		for _, s := range settings {
			key, value, _ := strings.Cut(s, "=")
			errs = append(errs, os.WriteFile("/proc/sys/"+strings.ReplaceAll(key, ".", "/"), []byte(value), 0))
		}
		return errors.Join(errs...)
	})
}

// Unplug pulls the host's cable out of the switch. The host's interface has no carrier then.
func (h *Host) Unplug() (repair func() error, err error) { return h.breakPort(h.port(0), "down", "up") }

// Isolate makes the switch drop all frames from and to the host. The interface keeps its carrier.
func (h *Host) Isolate() (repair func() error, err error) {
	return h.breakPort(h.bridgePort(), "nomaster", fmt.Sprintf("master net%d", h.Networks[0]))
}

// PowerOff ends the host's programs and connections, and no FIN or RST leaves it. The host stays isolated until powerOn is
// called, so programs can start before it is reachable again.
func (h *Host) PowerOff() (powerOn func() error, err error) {
	reconnect, err := h.Isolate()
	if err = errors.Join(err, h.KillAll()); err != nil {
		return nil, err
	}
	err = Until(context.Background(), "the end of the connections", func() error {
		killed, err := h.Run(context.Background(), "ss", "--kill", "--no-header", "--tcp", "state", "connected")
		if err == nil && killed != "" {
			return fmt.Errorf("ss reports %s", killed)
		}
		return err
	})
	flush := func() error { return h.IP("neigh flush all") } // with the packets that wait for a neighbour
	return func() error { return errors.Join(flush(), reconnect()) }, err
}

// breakPort changes an interface of the switch, until repair is called.
func (h *Host) breakPort(port, fault, normal string) (repair func() error, err error) {
	set := func(state string) error { return h.Lab.net.IP("link set %s %s", port, state) }
	return func() error { return set(normal) }, set(fault)
}

// DropArriving makes the host drop the frames that arrive on its first cable and match an expression of nft(8), until repair
// is called.
func (h *Host) DropArriving(match string) (repair func() error, err error) {
	return h.dropAt("ingress", match)
}

// DropLeaving is like DropArriving, for the frames that the host sends.
func (h *Host) DropLeaving(match string) (repair func() error, err error) {
	return h.dropAt("egress", match)
}

func (h *Host) dropAt(hook, match string) (repair func() error, err error) {
	nft := func(commands string) error {
		_, err := h.Run(context.Background(), "nft", commands)
		return err
	}
	const rules = "table netdev lost_%[1]s { chain frames { type filter hook %[1]s device eth0 priority 0; %[2]s drop; }; }"
	return func() error { return nft("delete table netdev lost_" + hook) }, nft(fmt.Sprintf(rules, hook, match))
}
