package parity

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// way is a path between client and servers.
type way string

// The ways, in the order in which they are shown.
const (
	direct     way = "direct"
	viaHAProxy way = "haproxy"
	viaGateway way = "gateway"
)

var ways = []way{direct, viaHAProxy, viaGateway}

// service is a program that runs on all servers.
type service struct {
	name string
	port int
	// start starts the program on a host. It does not wait until the program listens.
	start    func(ctx context.Context, p *place, host string) error
	stateful bool
	keys     string // additional keys of the gateway's service, one a line
}

// place is a lab with servers, HAProxy and a gateway.
type place struct {
	rig.Scene
	network  network
	machine  machine
	servers  []string // names of the servers' hosts
	services []service
	away     atomic.Bool     // no server can be reached
	scripted []*lab.Process  // test servers, whose logs have the requests
	before   map[string]bool // addresses, rules and routes of g1 before the gateway's start, see additions
}

// newPlace starts a place with two servers.
func newPlace(t *testing.T, services []service) *place {
	t.Helper()
	p := &place{services: services, servers: []string{"s1", "s2"}}
	p.start(t)
	return p
}

// start builds the lab and starts everything.
func (p *place) start(t *testing.T) {
	t.Helper()
	hosts := append(p.servers, "client", "g1", "haproxy")
	if p.network.at["router"] != nil {
		hosts = append(hosts, "router")
	}
	specs := lab.Standard(hosts...)
	for i, s := range specs {
		if at := p.network.at[s.Name]; at != nil {
			specs[i].Networks = at
		}
	}
	p.Lab = labtest.New(t, lab.Options{Hosts: specs})
	p.StartPrograms = p.serve
	ctx := context.Background()
	err := errors.Join(p.machine.setUp(ctx, p.Lab.Host("g1")), p.machine.setUp(ctx, p.Lab.Host("haproxy")))
	if p.network.build != nil {
		err = errors.Join(err, p.network.build(p))
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range p.servers {
		if err := p.serve(ctx, p.Lab.Host(s)); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.startProxies(ctx); err != nil {
		t.Fatal(err)
	}
}

// shortenQueues limits the kernels' buffers, so that they do not hide a stall.
func (p *place) shortenQueues() error {
	var errs []error
	for _, h := range p.Lab.Hosts {
		errs = append(errs, h.Sysctl("net.ipv4.tcp_rmem=4096 131072 262144", "net.ipv4.tcp_wmem=4096 16384 262144"))
	}
	return errors.Join(errs...)
}

// serve starts all services on a server, and waits until they listen.
func (p *place) serve(ctx context.Context, h *lab.Host) error {
	for _, s := range p.services {
		if err := s.start(ctx, p, h.Name); err != nil {
			return fmt.Errorf("serve %s on %s: %w", s.name, h.Name, err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // some are slow on a busy machine
	defer cancel()
	for _, s := range p.services {
		if err := h.WaitListen(ctx, s.port); err != nil {
			return err
		}
	}
	return nil
}

// dial connects the client.
func (p *place) dial(ctx context.Context, to netip.Addr, port int) (*rig.Conn, error) {
	return rig.Dial(ctx, p.Lab.Host("client"), netip.AddrPortFrom(to, uint16(port)))
}

// startProxies starts HAProxy and the gateway, the latter with the smallest configuration.
func (p *place) startProxies(ctx context.Context) (err error) {
	c := rig.Config{VIP: p.network.vip, Interface: p.network.dev}
	for _, s := range p.services {
		c.Services = append(c.Services, rig.Service{Name: s.name, Ports: fmt.Sprint(s.port), Servers: p.servers, IPv6: p.network.ipv6, Extra: fmt.Sprintf("stateful: %v\n%s", s.stateful, s.keys)})
	}
	if err := p.startHAProxy(ctx); err != nil {
		return err
	}
	if _, err := p.additions(ctx); err != nil {
		return err
	}
	return p.Start(ctx, c)
}

func (p *place) startHAProxy(ctx context.Context) (err error) {
	var ports []int
	for _, s := range p.services {
		ports = append(ports, s.port)
	}
	var servers []*lab.Host
	for _, name := range p.servers {
		servers = append(servers, p.Lab.Host(name))
	}
	_, err = rig.StartHAProxy(ctx, p.Lab.Host("haproxy"), ports, servers...)
	return err
}

// host returns the address to which a client connects. Direct clients use the server that the event affects.
func (p *place) host(w way, victim string) netip.Addr {
	of := (*lab.Host).Addr4
	if p.network.ipv6 {
		of = (*lab.Host).Addr6
	}
	switch w {
	case direct:
		return of(p.Lab.Host(victim))
	case viaHAProxy:
		return of(p.Lab.Host("haproxy"))
	}
	if p.network.ipv6 {
		return lab.VIP6
	}
	if p.network.vip.IsValid() {
		return p.network.vip
	}
	return lab.VIP4
}

// family is the option of ip(8) for the address family of the service.
func (p *place) family() string {
	if p.network.ipv6 {
		return "-6"
	}
	return "-4"
}

// additions returns commands of ip(8) that remove the gateway's additions to its host's addresses, rules and
// routes. The first call records the state before the gateway's start.
func (p *place) additions(ctx context.Context) (remove []string, err error) {
	h, now := p.Lab.Host("g1"), map[string]bool{}
	for object, list := range map[string]string{"addr": "-o addr show", "rule": "rule show", "route": "route show table all"} {
		out, err := h.Run(ctx, "ip", append([]string{p.family()}, strings.Fields(list)...)...)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(out) {
			f := strings.Fields(line)
			command := object + " del " + strings.TrimSpace(line)
			switch object {
			case "addr": // 2: eth0 inet 10.9.0.1/24 ...
				command = fmt.Sprintf("addr del %s dev %s", f[3], f[1])
			case "rule": // 32766: from all lookup main
				command = "rule del pref " + strings.TrimSuffix(f[0], ":")
			}
			now[command] = true
			if p.before != nil && !p.before[command] && f[0] != "local" && f[0] != "broadcast" {
				remove = append(remove, command)
			}
		}
	}
	if p.before == nil {
		p.before = now
	}
	slices.Sort(remove)
	slices.Reverse(remove) // addresses come last, because the kernel removes their routes with them
	return remove, nil
}
