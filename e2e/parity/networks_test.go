package parity

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"sttcp/e2e/harness/lab"
)

// network describes how the hosts are connected. An empty field means the same as in the first network.
type network struct {
	name string
	// needs is a command that fails if the kernel does not support this network.
	needs string
	// at contains the networks of those hosts that are not only in the LAN.
	at map[string][]int
	// build changes the network after the hosts have been created.
	build func(p *fixture) error
	// vip is the virtual IP, and dev the gateway's interface for it.
	vip  netip.Addr
	dev  string
	ipv6 bool // clients, servers and the virtual IP use IPv6
	// connectTime delays the event, so that a client which must retransmit its SYN meets the event too.
	connectTime time.Duration
}

const behind = 7 // a network behind the router

var networks = []network{
	{name: "flat"},
	{name: "clients-behind-router", at: map[string][]int{"client": {lab.Outside}, "router": {lab.LAN, lab.Outside}}},
	{name: "servers-behind-router", at: map[string][]int{"s1": {behind}, "s2": {behind}, "router": {lab.LAN, behind}}},
	{name: "gateway-between", at: map[string][]int{"s1": {behind}, "s2": {behind}, "router": {lab.LAN, behind},
		"g1": {lab.LAN, behind}, "haproxy": {lab.LAN, behind}}},
	{name: "servers-route-by-gateway", at: map[string][]int{"client": {lab.Outside}, "router": {lab.LAN, lab.Outside}}, build: func(p *fixture) error {
		return errors.Join(p.Lab.Host("g1").Sysctl("net.ipv4.ip_forward=1"),
			p.Lab.Host("s1").IP("route replace default via 10.9.0.1"), p.Lab.Host("s2").IP("route replace default via 10.9.0.1"))
	}},
	{name: "vip-elsewhere", vip: netip.MustParseAddr("10.6.0.100"), at: map[string][]int{"client": {lab.Outside}, "router": {lab.LAN, lab.Outside}}, build: func(p *fixture) error {
		return p.Lab.Host("router").IP("addr add 10.6.0.254/24 dev eth0")
	}},
	{name: "own-address", vip: lab.IPv4(lab.LAN, 1)},
	{name: "bridge", dev: "br0", build: func(p *fixture) error { return p.moveAddress("br0 type bridge", "link set eth0 master br0") }},
	{name: "two-interfaces", at: map[string][]int{"g1": {lab.LAN, lab.LAN}}, build: func(p *fixture) error {
		return p.Lab.Host("g1").IP("addr del 10.9.0.1/24 dev eth1\naddr add 10.9.0.2/24 dev eth1")
	}},
	{name: "ipv6", ipv6: true},
	{name: "small-mtu", at: map[string][]int{"client": {lab.Outside}, "router": {lab.LAN, lab.Outside}}, build: func(p *fixture) error {
		return p.Lab.Host("router").IP("route replace 10.8.0.0/24 dev eth1 mtu lock 1300")
	}},
	{name: "macvlan", dev: "macvlan0", build: func(p *fixture) error {
		return p.moveAddress("macvlan0 link eth0 type macvlan mode bridge", "link set eth0 up")
	}},
	{name: "vxlan", dev: "vxlan0", build: func(p *fixture) error {
		return p.everywhere(func(h *lab.Host) error {
			return h.IP("addr flush dev eth0\naddr add 10.5.0.%d/24 dev eth0\n"+
				"link add vxlan0 type vxlan id 5 dstport 4789 group 239.1.1.1 dev eth0\nlink set vxlan0 up\naddr add %v/24 dev vxlan0", h.Number, h.Addr4())
		})
	}},
	{name: "lossy", connectTime: 4 * time.Second, build: func(p *fixture) error {
		return p.Lab.Host("client").SetPath(lab.Path{Loss: 1})
	}},
	{name: "bond", needs: "ip link add bond0 type bond", dev: "bond0", build: func(p *fixture) error {
		return p.moveAddress("bond0 type bond mode active-backup miimon 100", "link set eth0 down\nlink set eth0 master bond0")
	}},
	{name: "vlan", needs: "ip link add link dummy0 name vlan0 type vlan id 5", dev: "eth0.5", build: func(p *fixture) error {
		return p.everywhere(func(h *lab.Host) error {
			return h.IP("link add link eth0 name eth0.5 up type vlan id 5\naddr flush dev eth0\naddr add %v/24 dev eth0.5", h.Addr4())
		})
	}},
}

// everywhere changes all hosts.
func (fi *fixture) everywhere(change func(*lab.Host) error) error {
	var errs []error
	for _, h := range fi.Lab.Hosts {
		errs = append(errs, change(h))
	}
	return errors.Join(errs...)
}

// moveAddress moves the gateway's address to a new interface, such as a bridge with eth0 as a member.
func (fi *fixture) moveAddress(dev, join string) error {
	return fi.Lab.Host("g1").IP("link add %s\naddr flush dev eth0\n%s\nlink set %s up\naddr add 10.9.0.1/24 dev %[3]s\nroute add default via 10.9.0.254",
		dev, join, fi.network.dev)
}

// machine is the configuration of the hosts of HAProxy and the gateway.
type machine struct {
	name     string
	settings []string // for sysctl; after a "?", the kernel may lack the setting
	firewall string   // ruleset for nft
	address  string   // address that another program has left on lo of the gateway's host
	shaped   bool     // a queueing discipline limits eth0 to 900 Mbit/s
}

var machines = []machine{
	{name: "defaults"},
	{name: "strict-arp", settings: []string{"net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.arp_announce=2"}},
	{name: "left-over-address", address: "10.9.0.100/32"},
	{name: "tuned", settings: []string{"net.ipv4.ip_local_port_range=1024 65535", "net.ipv4.tcp_timestamps=0", "net.ipv4.tcp_sack=0", "net.core.somaxconn=128"}},
	{name: "shaped", shaped: true},
	{name: "firewall-limits-output", firewall: `table inet filter {
		chain output {
			type filter hook output priority filter; policy drop;
			ct state { established, related } accept
			oifname lo accept
			meta l4proto { icmp, icmpv6 } accept
			tcp dport 7000-7099 accept
			udp dport 4789 accept
		}
	}`},
	{name: "strict-rp-filter", settings: []string{"net.ipv4.conf.all.rp_filter=1"}},
	{name: "firewall-rejects", firewall: `table inet filter {
		chain input {
			type filter hook input priority filter; policy accept;
			ct state { established, related } accept
			ct state invalid drop
			iifname lo accept
			meta l4proto { icmp, icmpv6 } accept
			tcp dport 7000-7099 accept
			udp dport 4789 accept
			reject with icmpx admin-prohibited
		}
	}`},
	{name: "docker", settings: []string{"net.ipv4.ip_forward=1", "?net.bridge.bridge-nf-call-iptables=1"}, firewall: `table ip nat {
		chain postrouting {
			type nat hook postrouting priority srcnat; policy accept;
			ip saddr 172.17.0.0/16 oifname != docker0 masquerade
		}
	}
	table ip filter {
		chain forward {
			type filter hook forward priority filter; policy drop;
			oifname docker0 ct state { established, related } accept
			iifname docker0 accept
		}
	}`},
}

// kernelDefaults restores defaults that the lab has changed.
var kernelDefaults = []string{
	"net.ipv4.ip_forward=0", "net.ipv4.conf.all.accept_redirects=1", "net.ipv4.conf.all.send_redirects=1",
	"net.ipv4.conf.eth0.accept_redirects=1", "net.ipv4.conf.eth0.send_redirects=1", "net.ipv6.conf.all.forwarding=0",
}

// setUp configures a host.
func (m machine) setUp(ctx context.Context, h *lab.Host) error {
	err := errors.Join(h.Sysctl(kernelDefaults...), m.loadFirewall(ctx, h))
	for _, s := range m.settings {
		if s[0] != '?' {
			err = errors.Join(err, h.Sysctl(s))
		} else if failed := h.Sysctl(s[1:]); !errors.Is(failed, os.ErrNotExist) {
			err = errors.Join(err, failed)
		}
	}
	if m.shaped {
		_, failed := h.Run(ctx, "tc", "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", "900mbit", "burst", "1m", "latency", "50ms")
		err = errors.Join(err, failed)
	}
	if m.address != "" && h.Name == "g1" {
		err = errors.Join(err, h.IP("addr add %s dev lo", m.address))
	}
	return err
}

// loadFirewall replaces the host's whole ruleset, as `systemctl reload nftables` does.
func (m machine) loadFirewall(ctx context.Context, h *lab.Host) error {
	_, err := h.Run(ctx, "nft", "flush ruleset;"+m.firewall)
	if err != nil {
		return fmt.Errorf("load firewall: %w", err)
	}
	return nil
}
