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
	start    func(ctx context.Context, p *fixture, host string) error
	stateful bool
	keys     string // additional keys of the gateway's service, one a line
}

// fixture is a lab with servers, HAProxy and a gateway.
type fixture struct {
	rig.Scene
	network  network
	machine  machine
	servers  []string // names of the servers' hosts
	services []service
	away     atomic.Bool     // no server can be reached
	scripted []*lab.Process  // test servers, whose logs have the requests
	before   map[string]bool // addresses, rules and routes of g1 before the gateway's start, see additions
}

// newFixture starts a place with two servers.
func newFixture(t *testing.T, services []service) *fixture {
	t.Helper()
	p := &fixture{services: services, servers: []string{"s1", "s2"}}
	p.start(t)
	return p
}

// start builds the lab and starts everything.
func (fi *fixture) start(t *testing.T) {
	t.Helper()
	hosts := append(fi.servers, "client", "g1", "haproxy")
	if fi.network.at["router"] != nil {
		hosts = append(hosts, "router")
	}
	specs := lab.Standard(hosts...)
	for i, s := range specs {
		if at := fi.network.at[s.Name]; at != nil {
			specs[i].Networks = at
		}
	}
	fi.Lab = labtest.New(t, lab.Options{Hosts: specs})
	fi.StartPrograms = fi.serve
	ctx := context.Background()
	err := errors.Join(fi.machine.setUp(ctx, fi.Lab.Host("g1")), fi.machine.setUp(ctx, fi.Lab.Host("haproxy")))
	if fi.network.build != nil {
		err = errors.Join(err, fi.network.build(fi))
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range fi.servers {
		if err := fi.serve(ctx, fi.Lab.Host(s)); err != nil {
			t.Fatal(err)
		}
	}
	if err := fi.startProxies(ctx); err != nil {
		t.Fatal(err)
	}
}

// shortenQueues limits the kernels' buffers, so that they do not hide a stall.
func (fi *fixture) shortenQueues() error {
	var errs []error
	for _, h := range fi.Lab.Hosts {
		errs = append(errs, h.Sysctl("net.ipv4.tcp_rmem=4096 131072 262144", "net.ipv4.tcp_wmem=4096 16384 262144"))
	}
	return errors.Join(errs...)
}

// serve starts all services on a server, and waits until they listen.
func (fi *fixture) serve(ctx context.Context, h *lab.Host) error {
	for _, s := range fi.services {
		if err := s.start(ctx, fi, h.Name); err != nil {
			return fmt.Errorf("serve %s on %s: %w", s.name, h.Name, err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // some are slow on a busy machine
	defer cancel()
	for _, s := range fi.services {
		if err := h.WaitListen(ctx, s.port); err != nil {
			return err
		}
	}
	return nil
}

// dial connects the client.
func (fi *fixture) dial(ctx context.Context, to netip.Addr, port int) (*rig.Conn, error) {
	return rig.Dial(ctx, fi.Lab.Host("client"), netip.AddrPortFrom(to, uint16(port)))
}

// startProxies starts HAProxy and the gateway, the latter with the smallest configuration.
func (fi *fixture) startProxies(ctx context.Context) (err error) {
	c := rig.Config{VIP: fi.network.vip, Interface: fi.network.dev}
	for _, s := range fi.services {
		c.Services = append(c.Services, rig.Service{Name: s.name, Ports: fmt.Sprint(s.port), Servers: fi.servers, IPv6: fi.network.ipv6, Extra: fmt.Sprintf("stateful: %v\n%s", s.stateful, s.keys)})
	}
	if err := fi.startHAProxy(ctx); err != nil {
		return err
	}
	if _, err := fi.additions(ctx); err != nil {
		return err
	}
	return fi.Start(ctx, c)
}

func (fi *fixture) startHAProxy(ctx context.Context) (err error) {
	var ports []int
	for _, s := range fi.services {
		ports = append(ports, s.port)
	}
	var servers []*lab.Host
	for _, name := range fi.servers {
		servers = append(servers, fi.Lab.Host(name))
	}
	_, err = rig.StartHAProxy(ctx, fi.Lab.Host("haproxy"), ports, servers...)
	return err
}

// host returns the address to which a client connects. Direct clients use the server that the event affects.
func (fi *fixture) host(w way, victim string) netip.Addr {
	of := (*lab.Host).Addr4
	if fi.network.ipv6 {
		of = (*lab.Host).Addr6
	}
	switch w {
	case direct:
		return of(fi.Lab.Host(victim))
	case viaHAProxy:
		return of(fi.Lab.Host("haproxy"))
	}
	if fi.network.ipv6 {
		return lab.VIP6
	}
	if fi.network.vip.IsValid() {
		return fi.network.vip
	}
	return lab.VIP4
}

// family is the option of ip(8) for the address family of the service.
func (fi *fixture) family() string {
	if fi.network.ipv6 {
		return "-6"
	}
	return "-4"
}

// additions returns commands of ip(8) that remove the gateway's additions to its host's addresses, rules and
// routes. The first call records the state before the gateway's start.
func (fi *fixture) additions(ctx context.Context) (remove []string, err error) {
	h, now := fi.Lab.Host("g1"), map[string]bool{}
	for object, list := range map[string]string{"addr": "-o addr show", "rule": "rule show", "route": "route show table all"} {
		out, err := h.Run(ctx, "ip", append([]string{fi.family()}, strings.Fields(list)...)...)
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
			if fi.before != nil && !fi.before[command] && f[0] != "local" && f[0] != "broadcast" {
				remove = append(remove, command)
			}
		}
	}
	if fi.before == nil {
		fi.before = now
	}
	slices.Sort(remove)
	slices.Reverse(remove) // addresses come last, because the kernel removes their routes with them
	return remove, nil
}
