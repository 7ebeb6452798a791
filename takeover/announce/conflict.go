package announce

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/takeover/hostnet"
	"sttcp/takeover/vip"
)

// conflictTime is how long FindConflict waits for replies from other hosts, for each IP version.
const conflictTime = 300 * time.Millisecond

// ErrConflict means that another host has answered for an address.
var ErrConflict = errors.New("another host has virtual IP")

// Conflict is the form in which FindConflict returns ErrConflict.
type Conflict struct {
	Addr vip.Addr
	From net.HardwareAddr // of the host that answered
}

func (c Conflict) Error() string {
	return fmt.Sprintf("%v %v (hardware address %v): remove it there", ErrConflict, c.Addr, c.From)
}

func (c Conflict) Unwrap() error { return ErrConflict }

// MayBeRouter reports whether the reply comes from a router of this host, which may use proxy ARP (RFC 1027). It also
// returns true if the host's routes or neighbours cannot be read.
func (c Conflict) MayBeRouter() bool {
	neighbours, err := netlink.NeighList(0, netlink.FAMILY_ALL)
	return err != nil || slices.ContainsFunc(neighbours, func(n netlink.Neigh) bool {
		if !bytes.Equal(n.HardwareAddr, c.From) {
			return false
		}
		onLink := hostnet.RouteFilter{Family: n.Family, LinkIndex: n.LinkIndex}
		isRouter, err := hostnet.HasRoute(onLink, func(r netlink.Route) bool { return n.IP.Equal(r.Gw) })
		return isRouter || err != nil
	})
}

// CheckConflict runs FindConflict when the daemon starts. It skips addresses that this host already has, because open
// connections depend on them.
func CheckConflict(addrs []vip.Addr) error {
	return FindConflict(context.Background(), slices.DeleteFunc(slices.Clone(addrs), func(a vip.Addr) bool {
		has, _ := vip.Has([]vip.Addr{a})
		return has
	}))
}

// FindConflict probes for the addresses with ARP and neighbour discovery, and returns ErrConflict if another host answers. A device that
// answers for any address is ignored: the virtual switches of some clouds do that. It uses packet sockets, because the kernel does not
// probe for its own addresses. The host's firewall has no effect on them.
func FindConflict(ctx context.Context, addrs []vip.Addr) error {
	v4 := slices.DeleteFunc(slices.Clone(addrs), func(a vip.Addr) bool { return a.IP().Is6() })
	v6 := slices.DeleteFunc(slices.Clone(addrs), func(a vip.Addr) bool { return a.IP().Is4() })
	return errors.Join(ask(ctx, unix.ETH_P_ARP, v4), ask(ctx, unix.ETH_P_IPV6, v6))
}

// ask is FindConflict for one Ethernet protocol.
func ask(ctx context.Context, protocol uint16, addrs []vip.Addr) error {
	if len(addrs) == 0 {
		return nil
	}
	w, err := openWire(protocol)
	if err != nil {
		return fmt.Errorf("look for other hosts with a virtual IP: %w", err)
	}
	defer w.close()
	w.askFor(addrs...)
	own, _ := net.Interfaces() // a second interface in the same network answers too
	var conflicts []Conflict
	decoysFor := map[vip.Addr][]vip.Addr{}
	received := map[reply]bool{}
	for deadline := time.Now().Add(conflictTime); ; {
		got, inTime := w.nextReply(ctx, deadline)
		if !inTime {
			break
		}
		isOwn := slices.ContainsFunc(own, func(l net.Interface) bool { return bytes.Equal(l.HardwareAddr, got.from[:]) })
		if isOwn || received[got] || len(received) == maxReplies {
			continue
		}
		received[got] = true
		i := slices.IndexFunc(addrs, func(a vip.Addr) bool { return a.IP() == got.ip })
		if i < 0 {
			continue
		}
		conflicts = append(conflicts, Conflict{addrs[i], got.from[:]})
		if _, hasAsked := decoysFor[addrs[i]]; !hasAsked {
			decoysFor[addrs[i]] = decoys(addrs[i])
			w.askFor(decoysFor[addrs[i]]...)
			deadline = time.Now().Add(conflictTime)
		}
	}
	for _, c := range conflicts {
		hasIgnored := func(decoy vip.Addr) bool { return !received[reply{decoy.IP(), mac(c.From)}] }
		if asked := decoysFor[c.Addr]; len(asked) == 0 || slices.ContainsFunc(asked, hasIgnored) {
			return c
		}
	}
	return nil
}

// reply is an ARP reply or a neighbour advertisement.
type reply struct {
	ip   netip.Addr // invalid for other frames
	from mac
}

// maxReplies limits the number of distinct replies that ask keeps.
const maxReplies = 1 << 14

func (s *frameSender) askFor(addrs ...vip.Addr) {
	for _, a := range addrs {
		if d, err := s.device(a.Interface); err == nil && d.mac != (mac{}) {
			_ = s.send(d, question(a.IP(), d.mac)) // no host can answer on an interface that is down
		}
	}
}

// nextReply receives a frame. It returns false once the deadline has passed.
func (s *frameSender) nextReply(ctx context.Context, deadline time.Time) (reply, bool) {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	frame := make([]byte, 128)
	n, _, err := s.out.Recvfrom(ctx, frame, 0)
	if err != nil {
		return reply{}, false
	}
	return reply{answered(frame[:n]), mac(frame[6:12])}, true
}

// decoyCount is the number of decoys. A host that has many addresses may have some of them by chance.
const decoyCount = 4

// decoys returns random addresses in or near the subnet of a virtual IP. A device that answers for all decoys answers for any address, so
// its reply for the virtual IP is not a conflict. The host's own addresses are left out, because its DHCP client would mistake such a reply
// for a conflict.
func decoys(a vip.Addr) (out []vip.Addr) {
	const hostBits = 8
	subnet, taken := netip.PrefixFrom(a.IP(), a.IP().BitLen()-hostBits), map[netip.Addr]bool{a.IP(): true}
	own, _ := net.InterfaceAddrs()
	for _, address := range own {
		p, err := netip.ParsePrefix(address.String())
		taken[p.Addr()] = true
		hasRoom := err == nil && p.Addr().BitLen()-p.Bits() >= 3
		if hasRoom && p.Contains(a.IP()) && p.Bits() > subnet.Bits() {
			subnet = p
		}
	}
	for ip := subnet.Masked().Addr().Next(); subnet.Contains(ip.Next()); ip = ip.Next() { // excluding the first and last addresses
		if !taken[ip] {
			out = append(out, vip.Addr{Address: ip, Interface: a.Interface})
		}
	}
	rand.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	return out[:min(len(out), decoyCount)]
}
