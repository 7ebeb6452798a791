package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// This file has the proxies of the table of pauses. Each pair of proxies runs on g1 and g2.

// setup is a pair of proxies with certain timers. Its columns share a lab.
type setup struct {
	name    string
	columns []column
	start   startPair
}

// column is a column of the table of pauses: one service of a setup.
type column struct {
	name   string
	number int // unique in its setup; it selects the service's addresses
	port   int
	ask    func(c *rig.Conn, word string) error
	keys   string // of the gateway's service
}

func (c column) address() netip.AddrPort {
	return netip.AddrPortFrom(lab.IPv4(lab.LAN, 100+c.number), uint16(c.port))
}

// startPair starts a setup's proxies with the services of some columns.
type startPair func(context.Context, *lab.Lab, []column) (proxyPair, error)

// proxyPair is a setup that runs.
type proxyPair interface {
	// inUse returns the active proxy, and a server from which a client of each service gets its responses.
	inUse(context.Context) (proxy, server *lab.Host, err error)
}

const (
	// haproxyDefaults restores the defaults that package rig changes. Timeouts have no defaults, so these are from Debian's file.
	haproxyDefaults = `  no option redispatch
  timeout client 50s
  timeout server 50s
  default-server inter 2s fall 3 rise 2
`
	haproxyTuned = `  option redispatch 1
  timeout connect 100ms
  default-server inter 100ms fall 2 rise 2 on-marked-down shutdown-sessions
`
	vrrpTuned = "version 3\nadvert_int 0.05"

	twoLegs     = "protocol: tcp\nlegs: 2"
	stateful    = "protocol: tcp\nstateful: true"
	quickChecks = "\nhealth: {interval: 100ms, connect_timeout: 100ms}"
)

// selectSetups returns the setups with those columns whose names match. If other names another build of the gateway, each column
// of the gateway is also measured with that build.
func selectSetups(columns *regexp.Regexp, other string) (setups []setup) {
	add := func(name string, start startPair, suffix string, all ...column) {
		s := setup{name: name + suffix, start: start}
		for i, c := range all {
			if columns.MatchString(c.name) {
				c.name, c.number = c.name+suffix, i
				s.columns = append(s.columns, c)
			}
		}
		if s.columns != nil {
			setups = append(setups, s)
		}
	}
	addGateway := func(timing string, all ...column) {
		add("the gateway with timing "+timing, gateways(timing, ""), "", all...)
		if other != "" {
			add("the gateway with timing "+timing, gateways(timing, other), " before", all...)
		}
	}
	echo := func(name, keys string) column { return column{name: name, port: echoPort, ask: askEcho, keys: keys} }
	add("HAProxy", haproxies(haproxyDefaults, ""), "", echo("HAProxy", ""))
	add("HAProxy tuned", haproxies(haproxyTuned, vrrpTuned), "", echo("HAProxy tuned", ""))
	addGateway("lan", column{name: "HTTP, one leg", port: webPort, ask: askPage, keys: "protocol: http"},
		echo("two legs", twoLegs), echo("stateful", stateful))
	addGateway("fast", echo("two legs, fast", twoLegs+quickChecks), echo("stateful, fast", stateful+quickChecks))
	return setups
}

// haproxyPair is HAProxy with keepalived.
type haproxyPair struct{ lab *lab.Lab }

// haproxies returns a function that starts a haproxyPair, with further lines for HAProxy's defaults and for keepalived's instance.
func haproxies(defaults, vrrp string) startPair {
	return func(ctx context.Context, l *lab.Lab, _ []column) (proxyPair, error) {
		lines := haproxyLog + "  balance roundrobin\n" + defaults
		for _, name := range []string{"g1", "g2"} {
			if _, err := rig.StartHAProxyWith(ctx, l.Host(name), lines, []int{echoPort}, l.Host("s1"), l.Host("s2")); err != nil {
				return nil, err
			}
		}
		return haproxyPair{l}, rig.StartKeepalived(ctx, l.Host("g1"), l.Host("g2"), vrrp)
	}
}

func (p haproxyPair) inUse(ctx context.Context) (proxy, server *lab.Host, err error) {
	proxy = p.lab.Host("g1")
	connections, err := proxy.Run(ctx, "ss", "--no-header", "--tcp", "--numeric", "state", "established")
	for _, name := range []string{"s1", "s2"} {
		if server = p.lab.Host(name); strings.Contains(connections, fmt.Sprint(server.Addr4(), ":", echoPort)) {
			return proxy, server, nil
		}
	}
	return nil, nil, errors.Join(err, errors.New("HAProxy on g1 has no connection to a server"))
}

// gatewayPair is a cluster of two gateways and a witness.
type gatewayPair struct{ rig.Scene }

// gateways returns a function that starts a gatewayPair with a value of cluster.timing. An empty program is this build.
func gateways(timing, program string) startPair {
	return func(ctx context.Context, l *lab.Lab, columns []column) (proxyPair, error) {
		config := rig.Config{Voters: []string{"g1", "g2", "w1"}, Timing: timing, Program: program}
		for _, c := range columns {
			service, err := c.addService(l)
			if err != nil {
				return nil, err
			}
			config.Services = append(config.Services, service)
		}
		p := &gatewayPair{rig.Scene{Lab: l}}
		if err := p.Launch(config); err != nil {
			return nil, err
		}
		if err := p.gatherVirtualIPs(ctx); err != nil {
			return nil, err
		}
		return p, p.WaitUp(ctx)
	}
}

// gatherVirtualIPs moves all virtual IPs to one gateway. Gateways that start together may each have taken some.
func (p *gatewayPair) gatherVirtualIPs(ctx context.Context) error {
	to := p.Gateway.Host.Name
	return p.Gateway.UntilReady(ctx, "all virtual IPs to be at "+to, func(st admin.Status) error {
		for _, v := range st.VirtualIPs {
			if v.Active == "" {
				return fmt.Errorf("no gateway has %s", v.Name)
			}
			if v.Active == to {
				continue
			}
			if _, err := p.Node(v.Active).Admin.Switchover(ctx, admin.SwitchoverRequest{VIP: v.Name, To: to}); err != nil {
				return err
			}
		}
		return nil
	})
}

// addService gives the servers further addresses, and returns the column's service. It shares neither these addresses nor its
// virtual IP, so that it does not profit from another service's health checks, or wait for a stateful service's lease.
func (c column) addService(l *lab.Lab) (s rig.Service, err error) {
	s = rig.Service{
		Name: fmt.Sprint("service", c.number), Ports: fmt.Sprint(c.port), Extra: c.keys, OwnVIP: c.address().Addr(),
		ServerNames: map[string]string{}, ServerAddresses: map[string]netip.Addr{},
	}
	for _, name := range []string{"s1", "s2"} {
		h := l.Host(name)
		s.ServerNames[name] = name + "-" + s.Name
		s.ServerAddresses[name] = lab.IPv4(lab.LAN, 10*h.Number+c.number)
		err = errors.Join(err, h.IP("addr add %v/24 dev eth0", s.ServerAddresses[name]))
	}
	return s, err
}

func (p *gatewayPair) inUse(ctx context.Context) (proxy, server *lab.Host, err error) {
	if err := p.WaitUp(ctx); err != nil {
		return nil, nil, err
	}
	servers, err := p.Gateway.Admin.Servers(ctx)
	if err != nil {
		return nil, nil, err
	}
	candidates := []string{"s1", "s2"}
	for _, s := range servers {
		if host, _, _ := strings.Cut(s.Name, "-"); s.Primaries == 0 {
			candidates = slices.DeleteFunc(candidates, func(name string) bool { return name == host })
		}
	}
	if len(candidates) == 0 {
		return nil, nil, errors.New("the services have different primaries")
	}
	return p.Gateway.Host, p.Lab.Host(candidates[0]), nil
}
