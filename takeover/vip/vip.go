// Package vip adds virtual IPs to this host and removes them.
//
// Each virtual IP is on the interface towards its clients, so that the kernel answers ARP for it even with arp_ignore=1. An IPv4 address is
// also on lo, because other software rarely removes addresses there. The host's own connections prefer other source addresses: on that
// interface, IPv4 addresses have scope host, and IPv6 addresses have preferred lifetime 0. Duplicate address detection is off, because
// another gateway may still have the address.
//
// The addresses have a protocol number (IFA_PROTO, Linux 5.18), which `ip addr` shows. It distinguishes them
// from an administrator's addresses, even after the daemon was killed and restarted.
//
// The functions use the network namespace of the calling thread and store nothing in memory. Calls for the same
// address must not be concurrent.
//
// Package announce tells the host's neighbours about the addresses.
package vip

import (
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/takeover/hostnet"
)

// Protocol is the protocol number of the addresses that Ensure adds. The kernel itself uses 1 to 3
// (include/uapi/linux/if_addr.h).
const Protocol = 173

// labelOn returns the label of an IPv4 address on an interface. Old programs look up an interface's address by its name; the label keeps
// them from picking up a virtual IP. It must have the form of an alias, because ifconfig and Java take each label for the name of an
// interface, and fail if there is none.
func labelOn(link netlink.Link) string {
	const alias = ":sttcp"
	if label := link.Attrs().Name + alias; len(label) < unix.IFNAMSIZ {
		return label
	}
	return "lo" + alias // the address is there too
}

// attrProtocol is IFA_PROTO, which golang.org/x/sys does not define.
const attrProtocol = 11

// Addr is an address of a virtual IP, with the interface towards its clients.
type Addr configs.VIPAddress

// ErrNoInterface means that the interface of an address does not exist now.
var ErrNoInterface = errors.New("this host has no such interface")

func (a Addr) String() string { return a.IP().String() + " of " + a.Interface }

// Ensure adds missing addresses to the host and returns them. It does not change existing ones. It tries all addresses and joins their
// errors. The result wraps ErrNoInterface if an interface is missing.
func Ensure(addrs []Addr) (added []Addr, err error) {
	present, err := list(unix.AF_UNSPEC)
	if err != nil {
		return nil, err
	}
	var errs []error
	known := interfaces{}
	for _, a := range addrs {
		missing, err := ensure(a, known, present)
		if err != nil {
			errs = append(errs, fmt.Errorf("add virtual IP %s to the host: %w", a, err))
		} else if missing {
			added = append(added, a)
		}
	}
	return added, errors.Join(errs...)
}

// Remove removes the addresses that Ensure added, in this daemon or an earlier one, and returns them. It continues after an error.
func Remove(addrs []Addr) (removed []netip.Addr, err error) {
	return removeIf(func(f hostAddr) bool { return slices.ContainsFunc(addrs, func(a Addr) bool { return a.IP() == f.ip }) })
}

// Forever is the lifetime of an address that the kernel never removes (INFINITY_LIFE_TIME).
const Forever = math.MaxUint32 * time.Second

// Lifetime returns the shortest time that one of the addresses has left on the host, rounded up to seconds, or Forever.
// It returns 0 if the host has none of them.
func Lifetime(addrs []Addr) (time.Duration, error) {
	all, err := hostnet.Addrs()
	if err != nil {
		return Forever, err
	}
	var lifetimes []time.Duration
	for _, present := range all {
		isListed := slices.ContainsFunc(addrs, func(a Addr) bool { return present.IP.Equal(a.IP().AsSlice()) })
		if isListed {
			lifetimes = append(lifetimes, time.Duration(uint32(present.ValidLft))*time.Second)
		}
	}
	if len(lifetimes) == 0 {
		return 0, nil
	}
	return slices.Min(lifetimes), nil
}

// EnsureFor adds addresses with the lifetime d, or extends their lifetime. The kernel removes them up to two seconds after d has passed. d
// is rounded up to whole seconds, and must be positive. It tries all addresses and joins their errors.
func EnsureFor(addrs []Addr, d time.Duration) error {
	var errs []error
	known := interfaces{}
	for _, a := range addrs {
		links, err := known.placesOf(a)
		for _, link := range links {
			err = errors.Join(err, hint(add(link, a, uint32((d+time.Second-1)/time.Second), unix.NLM_F_REPLACE), link))
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("add virtual IP %s to the host for %v: %w", a, d, err))
		}
	}
	return errors.Join(errs...)
}

// Has reports whether the host has all these addresses, added by Ensure in this daemon or an earlier one.
func Has(addrs []Addr) (bool, error) {
	for _, a := range addrs {
		links, err := a.links()
		if errors.Is(err, ErrNoInterface) {
			return false, nil
		}
		var f *hostAddr
		if err == nil {
			f, err = find(links[0], a)
		}
		if err != nil || f == nil || f.protocol != Protocol {
			return false, err
		}
	}
	return true, nil
}

// Own returns the addresses that Ensure added to any interface, in this daemon or an earlier one.
func Own() (own []netip.Addr, err error) {
	all, err := list(unix.AF_UNSPEC)
	for _, f := range all {
		if f.protocol == Protocol {
			own = append(own, f.ip)
		}
	}
	return own, err
}

// Foreign returns the addresses in addrs that the host has on any interface, but that Ensure did not add.
func Foreign(addrs []Addr) (out []Addr, err error) {
	all, err := list(unix.AF_UNSPEC)
	if err != nil {
		return nil, err
	}
	for _, a := range addrs {
		if slices.ContainsFunc(all, func(f hostAddr) bool { return f.ip == a.IP() && f.protocol != Protocol }) {
			out = append(out, a)
		}
	}
	return out, nil
}

// RemoveOthers removes all addresses that Ensure added, in this daemon or an earlier one, except for addrs. It returns the removed
// addresses and continues after an error.
func RemoveOthers(addrs []Addr) (removed []netip.Addr, err error) {
	keep := map[hostAddr]bool{}
	for _, a := range addrs {
		links, _ := a.links() // an error means that the interface is missing, and with it the address
		for _, link := range links {
			keep[hostAddr{index: link.Attrs().Index, ip: a.IP(), protocol: Protocol}] = true
		}
	}
	return removeIf(func(f hostAddr) bool { return !keep[f] })
}

func removeIf(match func(hostAddr) bool) (removed []netip.Addr, err error) {
	var errs []error
	for _, family := range []int{unix.AF_INET, unix.AF_INET6} {
		all, err := list(family)
		errs = append(errs, err)
		for _, f := range all {
			if f.protocol != Protocol || !match(f) {
				continue
			}
			a := Addr{Address: f.ip}
			if err := del(f.index, a); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
				errs = append(errs, fmt.Errorf("remove virtual IP %v from the host: %w", f.ip, err))
				continue
			}
			if !slices.Contains(removed, f.ip) {
				removed = append(removed, f.ip)
			}
		}
	}
	return removed, errors.Join(errs...)
}

// ensure adds one address if it is missing, and reports whether it was.
func ensure(a Addr, known interfaces, present []hostAddr) (added bool, err error) {
	links, err := known.placesOf(a)
	for _, link := range links {
		if slices.ContainsFunc(present, func(f hostAddr) bool { return f.index == link.Attrs().Index && f.ip == a.IP() }) {
			continue
		}
		switch err := add(link, a, math.MaxUint32, unix.NLM_F_EXCL); {
		case err == nil:
			added = true
		case !errors.Is(err, os.ErrExist): // ErrExist: another daemon has just added it
			return added, fmt.Errorf("add it to %s: %w", link.Attrs().Name, hint(err, link))
		}
	}
	return added, err
}

// links returns the interfaces to which Ensure adds the address. The one towards the clients must exist.
func (a Addr) links() ([]netlink.Link, error) { return interfaces{}.placesOf(a) }

// interfaces caches the lookups of network interfaces by name, during one call.
type interfaces map[string]netlink.Link

func (known interfaces) named(name string) (link netlink.Link, err error) {
	if known[name] == nil {
		known[name], err = netlink.LinkByName(name)
	}
	return known[name], err
}

// placesOf implements Addr.links, with cached lookups.
func (known interfaces) placesOf(a Addr) ([]netlink.Link, error) {
	if !a.Address.IsValid() {
		return nil, errors.New("invalid address")
	}
	link, err := known.named(a.Interface)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		err = ErrNoInterface
	}
	if err != nil {
		return nil, fmt.Errorf("look up interface %s: %w", a.Interface, err)
	}
	if a.IP().Is6() {
		return []netlink.Link{link}, nil
	}
	lo, err := known.named("lo")
	if err != nil {
		return nil, fmt.Errorf("look up interface lo: %w", err)
	}
	return []netlink.Link{lo, link}, nil
}

// IP returns the address. It returns an IPv4-mapped IPv6 address as the IPv4 address.
func (a Addr) IP() netip.Addr { return a.Address.Unmap() }

func (a Addr) family() int {
	if a.IP().Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}

// message returns the common part of all requests about an address (rtnetlink(7)).
func (a Addr) message(index int) []nl.NetlinkRequestData {
	m := nl.NewIfAddrmsg(a.family())
	m.Index = uint32(index)
	m.Prefixlen = uint8(a.IP().BitLen())
	if a.IP().Is6() {
		m.IfAddrmsg.Flags = unix.IFA_F_NODAD
	}
	ip := a.IP().AsSlice()
	return []nl.NetlinkRequestData{m, nl.NewRtAttr(unix.IFA_LOCAL, ip), nl.NewRtAttr(unix.IFA_ADDRESS, ip)}
}

// add is netlink.AddrAdd with a protocol number, which that function does not support. The kernel removes the
// address after the given number of seconds (math.MaxUint32: never).
func add(link netlink.Link, a Addr, seconds uint32, flag int) error {
	life := nl.IfaCacheInfo{Valid: seconds, Prefered: seconds}
	if a.IP().Is6() {
		life.Prefered = 0
	}
	data := a.message(link.Attrs().Index)
	if a.IP().Is4() {
		data = append(data, nl.NewRtAttr(unix.IFA_LABEL, nl.ZeroTerminated(labelOn(link))))
		if link.Attrs().Flags&net.FlagLoopback == 0 {
			data[0].(*nl.IfAddrmsg).Scope = unix.RT_SCOPE_HOST
		}
	}
	data = append(data, nl.NewRtAttr(attrProtocol, []byte{Protocol}), nl.NewRtAttr(unix.IFA_CACHEINFO, life.Serialize()))
	return request(unix.RTM_NEWADDR, unix.NLM_F_CREATE|flag, data)
}

// del deletes an address. The kernel identifies it by interface, address and prefix length.
func del(index int, a Addr) error { return request(unix.RTM_DELADDR, 0, a.message(index)) }

func request(kind, flags int, data []nl.NetlinkRequestData) error {
	req := nl.NewNetlinkRequest(kind, flags|unix.NLM_F_ACK)
	for _, d := range data {
		req.AddData(d)
	}
	_, err := req.Execute(unix.NETLINK_ROUTE, 0)
	return err
}

// hostAddr is an address on an interface of the host.
type hostAddr struct {
	index    int // index of the interface
	ip       netip.Addr
	protocol byte // 0: the address has none

	isTemporary bool // RFC 8981
	isTentative bool // duplicate address detection is still running, or has failed
}

// find returns an address on an interface with any prefix length, or nil.
func find(link netlink.Link, a Addr) (*hostAddr, error) {
	all, err := list(a.family())
	i := slices.IndexFunc(all, func(f hostAddr) bool { return f.index == link.Attrs().Index && f.ip == a.IP() })
	if i < 0 {
		return nil, err
	}
	return &all[i], nil
}

// list returns this host's addresses of one family, or all with AF_UNSPEC.
func list(family int) ([]hostAddr, error) {
	all, err := hostnet.List(func() ([]hostAddr, error) { return dump(family) }, func(f hostAddr) hostAddr { return f })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	return all, nil
}

// dump is netlink.AddrList with the protocol numbers, which that function omits.
func dump(family int) (all []hostAddr, err error) {
	req := nl.NewNetlinkRequest(unix.RTM_GETADDR, unix.NLM_F_DUMP)
	req.AddData(nl.NewIfAddrmsg(family))
	msgs, err := req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWADDR)
	for _, m := range msgs {
		f, err := parse(m)
		if err != nil {
			return nil, err
		}
		all = append(all, f)
	}
	return all, err
}

// parse decodes an RTM_NEWADDR message.
func parse(m []byte) (f hostAddr, err error) {
	head := nl.DeserializeIfAddrmsg(m)
	attrs, err := nl.ParseRouteAttr(m[head.Len():])
	if err != nil {
		return f, fmt.Errorf("read an address: %w", err)
	}
	f.index = int(head.Index)
	f.isTemporary = head.Family == unix.AF_INET6 && head.Flags&unix.IFA_F_TEMPORARY != 0
	f.isTentative = head.Flags&(unix.IFA_F_TENTATIVE|unix.IFA_F_OPTIMISTIC) == unix.IFA_F_TENTATIVE
	for _, attr := range attrs {
		switch attr.Attr.Type {
		case unix.IFA_LOCAL: // has priority, because IFA_ADDRESS may be the address of a peer
			f.ip, _ = netip.AddrFromSlice(attr.Value)
		case unix.IFA_ADDRESS:
			if !f.ip.IsValid() {
				f.ip, _ = netip.AddrFromSlice(attr.Value)
			}
		case attrProtocol:
			f.protocol = attr.Value[0]
		}
	}
	return f, nil
}

// hint adds the usual cause to a kernel error.
func hint(err error, link netlink.Link) error {
	switch {
	case errors.Is(err, unix.EACCES):
		return fmt.Errorf("%w: IPv6 is disabled there: sysctl -w net.ipv6.conf.%s.disable_ipv6=0", err, link.Attrs().Name)
	case errors.Is(err, unix.EPERM):
		return fmt.Errorf("%w: CAP_NET_ADMIN is required", err)
	}
	return err
}
