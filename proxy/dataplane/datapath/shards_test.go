package datapath

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"

	"sttcp/configs"
	netlab "sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/servers/balance"
	"sttcp/proxy/types/conn"
)

// sharingPair is two gateways with a shared address. The client sends all packets to the first one. The tests know a shard by the
// last part of its addresses.
type sharingPair struct {
	*pair
	shards  []*configs.Shard
	holders map[int]int // the gateway of each shard
}

// newSharingPair gives the gateways shards from 101 on.
func newSharingPair(t *testing.T, offloads bool, holders ...int) *sharingPair {
	t.Helper()
	l := newLab(t, offloads)
	p := &sharingPair{pair: &pair{lab: l, hosts: [2]*host{l.gateway, l.addGateway(t, secondGateway)}}, holders: map[int]int{}}
	for i, h := range p.hosts {
		l.gateway = h
		p.planes[i] = l.load(t, Config{Dir: pinDir(t), Connections: 1024, Replicates: true, KeySeed: new([32]byte)})
		l.admit(t, p.planes[i])
	}
	var order []int
	for i, holder := range holders {
		order = append(order, 101+i)
		p.place(t, 101+i, holder)
	}
	p.configure(t, order...)
	p.replicate(t)
	p.client.routeVia(t, p.hosts[0], hostPrefix(vip4), hostPrefix(vip6))
	p.echo(t)
	return p
}

// place gives a shard's addresses to a gateway's host, and tells no data plane.
func (p *sharingPair) place(t *testing.T, shard, holder int) {
	t.Helper()
	ip4, ip6 := netlab.IPv4(serverNet, shard), netlab.IPv6(serverNet, shard)
	if prev, has := p.holders[shard]; has {
		labtest.Must(t, p.hosts[prev].IP("addr del %v/32 dev lo\naddr del %v/128 dev lo", ip4, ip6))
	}
	p.holders[shard] = holder
	to := p.hosts[holder]
	to.addr(t, "lo", ip4.String(), ip6.String())
	for _, h := range append([]*host{p.hosts[1-holder]}, p.server...) {
		h.routeVia(t, to, hostPrefix(ip4), hostPrefix(ip6))
	}
}

// configure gives both data planes a list of shards, and their roles.
func (p *sharingPair) configure(t *testing.T, order ...int) {
	t.Helper()
	for i := range p.planes {
		p.configureOne(t, i, order...)
	}
}

func (p *sharingPair) configureOne(t *testing.T, gateway int, order ...int) {
	t.Helper()
	v := &configs.VirtualIP{Name: "front", Spread: true, Addresses: []configs.VIPAddress{{Address: vip4}, {Address: vip6}}}
	for _, shard := range order {
		v.SourceAddresses = append(v.SourceAddresses,
			netip.PrefixFrom(netlab.IPv4(serverNet, shard), 32), netip.PrefixFrom(netlab.IPv6(serverNet, shard), 128))
	}
	p.shards = v.Shards()
	s := Service{
		VirtualIP: v.Name, Destinations: []netip.Addr{vip4, vip6}, Ports: []configs.PortRange{{First: port, Last: port}}, Legs: 2,
		Servers: []Server{serverAt(0, p.server[0].Addr4()), serverAt(1, p.server[1].Addr6())}, MSS: 1440, Shards: p.shards, Spreads: true,
	}
	useSources(&s, p.shards[0].AddressLike(vip4), p.shards[0].AddressLike(vip6))
	d := p.planes[gateway]
	for number, shard := range order {
		labtest.Must(t, d.Roles.SetStandby(conn.ServiceShardIn(0, uint8(number)), p.holders[shard] != gateway))
	}
	labtest.Must(t, d.Services.SetServices([]Service{s}))
}

// dialMany opens connections of both IP versions. After each connection it waits until both gateways know it. Gateways with
// different lists of shards could otherwise take the same slot, see conflicts.
func (p *sharingPair) dialMany(t *testing.T) (all []*net.TCPConn) {
	t.Helper()
	for _, vip := range slices.Repeat([]netip.Addr{vip4, vip6}, 20) {
		all = append(all, p.client.dial(t, netip.AddrPortFrom(vip, port)))
		labtest.WaitFor(t, func() bool { return len(p.known(t, 0)) == len(all) && len(p.known(t, 1)) == len(all) })
	}
	echoAll(t, all, "hello")
	return all
}

func (p *sharingPair) known(t *testing.T, gateway int) []conn.Conn {
	t.Helper()
	return slices.Collect(func(yield func(conn.Conn) bool) { labtest.Must(t, p.planes[gateway].Queries.Connections(yield)) })
}

func (p *sharingPair) counters(t *testing.T, gateway int) Counters {
	t.Helper()
	counters, err := p.planes[gateway].CounterReader.Counters()
	labtest.Must(t, err)
	return counters
}

func echoAll(t *testing.T, all []*net.TCPConn, text string) {
	t.Helper()
	for _, c := range all {
		echo(t, c, text)
	}
}

// A connection gets the shard that package balance names, with its address and one of its slots. Either gateway may get its packets.
func TestShards(t *testing.T) {
	for _, offloads := range []bool{true, false} {
		t.Run(fmt.Sprint("offloads=", offloads), func(t *testing.T) {
			t.Parallel()
			holders := []int{0, 1, 1}
			p := newSharingPair(t, offloads, holders...)
			all := p.dialMany(t)
			buckets := balance.Deal(p.shards)
			for _, c := range p.known(t, 0) {
				want := buckets[balance.Bucket(c.Client)]
				if c.Shard != want || c.Slot%3 != uint32(want) || c.IsForeign != (holders[want] != 0) {
					t.Errorf("client %v: shard %d, slot %d, foreign: %v; want shard %d", c.Client, c.Shard, c.Slot, c.IsForeign, want)
				}
				for _, leg := range c.Legs {
					if leg.Source.Addr() != p.shards[want].AddressLike(leg.Addr.Addr()) {
						t.Errorf("a leg of shard %d comes from %v", want, leg.Source)
					}
				}
			}
			p.client.routeVia(t, p.hosts[1], hostPrefix(vip4), hostPrefix(vip6))
			for _, c := range all {
				transfer(t, c, 20<<10)
			}
		})
	}
}

// Open connections keep their shards when the list grows or gets another order, and move with them.
func TestShardsChange(t *testing.T) {
	t.Parallel()
	p := newSharingPair(t, true, 0, 1)
	all := p.dialMany(t)
	p.place(t, 103, 0)
	p.configure(t, 101, 102, 103)
	echoAll(t, all, "a further shard")
	p.configure(t, 101, 103, 102)
	echoAll(t, all, "another order")
	p.place(t, 102, 0)
	p.configure(t, 101, 103, 102)
	echoAll(t, all, "a takeover")
}

// A gateway that is reloaded later keeps the connections of a shard that it lacks, and so does not use their slots.
func TestShardOfOneGateway(t *testing.T) {
	t.Parallel()
	p := newSharingPair(t, true, 1)
	p.place(t, 102, 0)
	p.configureOne(t, 0, 101, 102)
	for _, d := range p.planes { // the worst case: all searches for a free slot begin at the same place
		clear(d.table.globals.NextSlots[:])
	}
	all := p.dialMany(t)
	p.place(t, 102, 1)
	p.configure(t, 101, 102)
	echoAll(t, all, "a takeover")
}

// "Packet too big" and fragments reach the gateway of their connection.
func TestShardBehindNarrowPath(t *testing.T) {
	t.Parallel()
	p := newSharingPair(t, false, 1)
	far, _ := p.narrow(t)
	versions(t, func(t *testing.T, vip netip.AddrPort) { transfer(t, far.dial(t, vip), 1<<18) })
	far.run(t, "sysctl -w net.ipv4.ip_no_pmtu_disc=1\nip route flush cache")
	transfer(t, far.dial(t, netip.AddrPortFrom(vip4, port)), 1<<18)
}

// Each gateway takes the other one for the holder. The second one must neither return the packet nor reset its client.
func TestShardGetsPacketOnce(t *testing.T) {
	t.Parallel()
	p := newSharingPair(t, true, 0)
	p.place(t, 101, 1) // the second host keeps its route to the first one
	p.configure(t, 101)
	c := p.client.dial(t, netip.AddrPortFrom(vip4, port))
	echo(t, c, "before")
	labtest.Must(t, p.planes[1].Roles.SetStandby(0, true), p.hosts[1].IP("addr del %v/32 dev lo", p.shards[0].AddressLike(vip4)))
	labtest.Must(t, c.CloseWrite())
	labtest.WaitFor(t, func() bool { return p.counters(t, 1).Dropped["other_shard"] >= 2 })
	if passed := p.counters(t, 1).Passed; passed > 0 {
		t.Errorf("the second gateway has passed %d packets on", passed)
	}
}

// A gateway without a daemon loses a shard's address when its lifetime ends. It still gets packets, and must pass them on.
func TestShardLostWithoutDaemon(t *testing.T) {
	t.Parallel()
	p := newSharingPair(t, true, 0)
	p.place(t, 101, 1)
	labtest.Must(t, p.planes[1].Roles.SetStandby(0, false))
	p.dialMany(t)
}

// A program on a gateway connects from the shared address, so that gateway must serve it.
func TestShardOfLocalClient(t *testing.T) {
	t.Parallel()
	p := newSharingPair(t, true, 1, 1, 0)
	versions(t, func(t *testing.T, vip netip.AddrPort) {
		for range 10 {
			echo(t, p.hosts[0].dial(t, vip), "from here")
		}
	})
}
