package proxy

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"sttcp/configs"
	"sttcp/proxy/intercept"
)

// ownInterfaces is the prefix of the names of the plane's own interfaces.
const ownInterfaces = "sttcp-"

// headers is the length of the IPv4 and TCP headers without options, in bytes.
const headers = 40

// links returns the host's interfaces. If they change while the kernel lists them, it tries again.
func links() ([]netlink.Link, error) {
	all, err := netlink.LinkList()
	for tries := 1; errors.Is(err, netlink.ErrDumpInterrupted) && tries <= 10; tries++ {
		all, err = netlink.LinkList()
	}
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	return all, nil
}

// PrepareHost attaches the plane to all interfaces, except members of a bridge or bond. It adds routing rules
// for service addresses that the host does not have, and looks up the routes to servers. It returns what was
// missing, as text for the log.
func (p *Controller) PrepareHost() (missing []string, err error) {
	all, err := links()
	if err != nil {
		return nil, err
	}
	var indexes []int
	for _, l := range all {
		if a := l.Attrs(); a.MasterIndex == 0 && !strings.HasPrefix(a.Name, ownInterfaces) {
			indexes = append(indexes, a.Index)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	without, err := p.datapath.Attach(indexes)
	for _, name := range without {
		missing = append(missing, "plane on "+name)
	}
	if p.draining || err != nil {
		return missing, err
	}
	_, routed := p.destinations()
	added, err := intercept.Route(routed)
	if added {
		missing = append(missing, "policy routing")
	}
	was := p.mss
	if p.mss = p.findMSS(all); p.findRoutes() || p.mss != was {
		err = errors.Join(err, p.setServices())
	}
	return missing, err
}

// refusals describes the new connections that this host has refused.
type refusals struct {
	count  uint64
	at     time.Time // time when the count last grew
	chains []string  // chains of the firewall that may have refused them; empty if there is another cause
}

// checkFirewall finds out whether the host refuses new connections now, and which chains of its firewall may do it.
// It logs this if it has not happened for a minute.
func (p *Controller) checkFirewall() error {
	n, err := p.datapath.Counters()
	p.mu.Lock()
	defer p.mu.Unlock()
	f, count := &p.firewall, n.Dropped["not_admitted"]
	if err != nil || count <= f.count {
		return err
	}
	f.chains, err = intercept.RefusingChains()
	if time.Since(f.at) >= time.Minute {
		p.log.Warn("this host refuses new connections", "since_start", count, "chains", f.chains)
	}
	f.count, f.at = count, time.Now()
	return err
}

// destinations returns the addresses and ports to which clients connect: those with a virtual IP, and those of
// services whose address does not belong to this host.
func (p *Controller) destinations() (virtual, routed []intercept.Destination) {
	for _, s := range p.services {
		list := &virtual
		if s.cfg.Listen.IsValid() {
			list = &routed
		}
		for _, address := range s.dest {
			for _, ports := range p.clientPorts(s) {
				*list = append(*list, intercept.Destination{Address: address, Ports: ports})
			}
		}
	}
	return virtual, routed
}

// restoreTable puts the TPROXY rules back. Each reload of the host's firewall removes them and does no harm. So
// PrepareHost does not do this: its caller warns about removals, and pauses after several.
func (p *Controller) restoreTable() error {
	restored, err := p.interceptor.RestoreTable()
	if restored {
		p.log.Info("restored the nftables table", "table", "inet sttcp")
	}
	return err
}

// route describes how the gateway reaches a server.
type route struct {
	index   int          // index of the interface
	network netip.Prefix // subnet that the server and the gateway share; invalid if there is a router between them
	address netip.Addr   // the gateway's address in this subnet
}

// findRoutes looks up the routes to all servers, and reports whether one has changed. If a server has no route now,
// it keeps the previous one, and its health checks fail. The caller holds mu.
func (p *Controller) findRoutes() (changed bool) {
	for _, s := range p.services {
		for _, x := range s.cfg.Servers {
			if r, err := routeTo(x.Address); err == nil && p.routes[x.Address] != r {
				p.routes[x.Address], changed = r, true
			}
		}
	}
	return changed
}

func routeTo(server netip.Addr) (r route, err error) {
	routes, err := netlink.RouteGet(server.AsSlice())
	if err != nil {
		return r, err
	}
	if len(routes) == 0 {
		return r, errors.New("no route")
	}
	r.index = routes[0].LinkIndex
	link, err := netlink.LinkByIndex(r.index)
	if err != nil || len(routes[0].Gw) > 0 {
		return r, err
	}
	addrs, err := netlink.AddrList(link, netlink.FAMILY_ALL)
	for _, a := range addrs {
		own, ok := netip.AddrFromSlice(a.IP)
		bits, _ := a.Mask.Size()
		if network := netip.PrefixFrom(own.Unmap(), bits); ok && network.Contains(server) {
			r.network, r.address = network, own.Unmap()
			break
		}
	}
	return r, err
}

// source returns the source address of packets from the plane to a service's servers, for one IP version and
// `source: vip`. It prefers a virtual IP in the servers' subnet. Without one, it returns the gateway's own
// address in that subnet, because the servers may have no route to a virtual IP. In a cluster, or if the
// servers are behind a router, it returns any virtual IP. The caller holds mu.
func (p *Controller) source(s *service, ip4 bool) (source netip.Addr) {
	for _, x := range s.cfg.Servers {
		if x.Address.Is4() != ip4 {
			continue
		}
		r := p.routes[x.Address]
		for _, a := range s.vip.Addresses {
			vip := a.Address
			if vip.Is4() != ip4 {
				continue
			}
			if r.network.Contains(vip) {
				return vip
			}
			if !source.IsValid() {
				source = vip
			}
		}
		if r.address.IsValid() && !(p.clustered && source.IsValid()) {
			return r.address
		}
		return source
	}
	return source
}

// findMSS returns the largest MSS for IPv4 that fits the MTU of all interfaces to clients and servers.
func (p *Controller) findMSS(all []netlink.Link) uint16 {
	mtu := 1<<16 - 1
	for _, l := range all {
		used := slices.ContainsFunc(p.services, func(s *service) bool {
			return slices.ContainsFunc(s.vip.Addresses, func(a configs.VIPAddress) bool { return a.Interface == l.Attrs().Name })
		})
		for _, r := range p.routes {
			used = used || r.index == l.Attrs().Index
		}
		if used {
			mtu = min(mtu, l.Attrs().MTU)
		}
	}
	return uint16(mtu - headers)
}
