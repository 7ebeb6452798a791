package grayfailures

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// service is a way to configure the gateway. All services speak HTTP, and each has its own server programs.
type service struct {
	name string
	port int
	legs int
}

var (
	oneLeg   = service{"one-leg", 8001, 1}
	twoLegs  = service{"two-legs", 8002, 2}
	stateful = service{"stateful", 8003, 2}
	withTLS  = service{"tls", 8004, 1}

	services = []service{oneLeg, twoLegs, stateful, withTLS}
)

// side is a proxy with its servers and clients. The sides share no server, so the harm that a proxy does stays on its side.
type side struct {
	ctx     context.Context
	scene   *rig.Scene // has no nodes on HAProxy's side
	site    rig.Site
	address netip.Addr  // to which clients connect
	proxy   *lab.Host   // HAProxy, or the gateway that is active at the beginning
	voters  []*lab.Host // the other nodes of a cluster
	servers []*lab.Host // the first server is the primary of the services with two legs
	hasMask bool        // see row
	disk    disk
	crowds  map[service]*clientGroup

	programs map[*lab.Host]map[service]*program
}

// program is the server of a service on a host. Its log, which lists the requests that it has begun, outlasts a restart.
type program struct {
	*lab.Process
	logAtDeath string // empty unless a row has killed the program
}

// building lets only one row at a time build its lab, because a start takes processor time from the rows that run.
var building sync.Mutex

// newSides builds a lab, and returns when both proxies serve.
func newSides(t labtest.T, r row) (gateway, control *side) {
	building.Lock()
	defer building.Unlock()
	nodes := []string{"g1"}
	if r.inCluster {
		nodes = []string{"g1", "g2", "w1"}
	}
	hosts := slices.Concat(nodes, []string{"client", "haproxy", "s1", "s2", "s3", "s4"})
	l := labtest.New(t, lab.Options{Hosts: lab.Standard(hosts...)})
	site, err := rig.NewSite(l, "site")
	t.Must(err)
	gateway = newSide(t, site, l.Host("s1"), l.Host("s2"))
	control = newSide(t, site, l.Host("s3"), l.Host("s4"))
	gateway.hasMask, control.hasMask = r.hasMask, r.hasMask
	control.startHAProxy(t)
	gateway.startNodes(t, nodes)
	return gateway, control
}

func newSide(t labtest.T, site rig.Site, servers ...*lab.Host) *side {
	s := &side{ctx: t.Ctx, site: site, servers: servers, programs: map[*lab.Host]map[service]*program{}}
	s.scene = &rig.Scene{Lab: servers[0].Lab}
	for _, h := range servers {
		s.programs[h] = map[service]*program{}
		for _, svc := range services {
			s.programs[h][svc] = &program{}
		}
		t.Must(s.startPrograms(h, services))
	}
	return s
}

func (s *side) startPrograms(h *lab.Host, which []service) error {
	return concurrently(which, func(svc service) (err error) {
		s.programs[h][svc].Process, err = rig.StartPool(s.ctx, h, svc.port)
		return err
	})
}

func (s *side) startNodes(t labtest.T, nodes []string) {
	config := rig.Config{Extra: "log: {connections: off}"}
	if len(nodes) > 1 {
		config.Voters = nodes
	}
	keys := map[service]string{twoLegs: "legs: 2", stateful: "stateful: true", withTLS: s.site.Termination()}
	for _, svc := range services {
		entry := rig.Service{Name: svc.name, Ports: fmt.Sprint(svc.port), Extra: "protocol: http\n" + keys[svc]}
		if s.hasMask && svc.legs == 2 {
			entry.Extra += "\n" + `compare: {mask: ['\r\nX-Request-Id: (?P<masked>\w+)\r\n']}`
		}
		if svc == stateful {
			s.separateServers(t, &entry)
		}
		config.Services = append(config.Services, entry)
	}
	for _, name := range nodes {
		// A host that forwards, and lacks the virtual IP for a moment, would send ICMP errors to some clients by chance.
		t.Must(s.scene.Lab.Host(name).Sysctl("net.ipv4.ip_forward=0"))
	}
	t.Must(s.disk.attach(t.Ctx, func() error { return s.scene.Launch(config) }))
	t.Must(s.scene.WaitUp(t.Ctx))
	s.address = lab.VIP4
	s.proxy = s.scene.Gateway.Host
	for _, name := range nodes {
		if name != s.proxy.Name {
			s.voters = append(s.voters, s.scene.Lab.Host(name))
		}
	}
}

// separateServers gives a service's servers their own names and addresses, as `sttcp check` advises. Otherwise a server that
// is stale for this service would leave the other services too.
func (s *side) separateServers(t labtest.T, entry *rig.Service) {
	const offset = 50 // no host has such a number
	entry.ServerNames, entry.ServerAddresses = map[string]string{}, map[string]netip.Addr{}
	for _, h := range s.servers {
		address := lab.IPv4(lab.LAN, h.Number+offset)
		t.Must(h.IP("addr add %v/24 dev eth0", address))
		entry.ServerNames[h.Name], entry.ServerAddresses[h.Name] = h.Name+"-data", address
	}
}

// startHAProxy starts the control. Its health checks use IPv6, so that a row can drop them and spare the clients' packets.
func (s *side) startHAProxy(t labtest.T) {
	var sections string
	for _, svc := range services {
		bind := fmt.Sprint("bind :", svc.port)
		if svc == withTLS {
			bind = s.site.HAProxyBind(svc.port)
		}
		sections += fmt.Sprintf("listen %s\n  %s\n", svc.name, bind)
		for i, h := range s.servers {
			sections += fmt.Sprintf("  server %s %v:%d addr [%v] port %[3]d", h.Name, h.Addr4(), svc.port, h.Addr6())
			if svc.legs == 2 && i > 0 {
				sections += " backup" // two legs have the capacity of one server too
			}
			sections += "\n"
		}
	}
	s.proxy = s.scene.Lab.Host("haproxy")
	s.address = s.proxy.Addr4()
	const readyPort = 9 // HAProxy opens this port last
	_, err := rig.StartHAProxyWith(t.Ctx, s.proxy, sections, []int{readyPort})
	t.Must(err)
}

// concurrently calls a function for all elements at the same time, and waits for the results.
func concurrently[T any](list []T, f func(T) error) error {
	errs := make([]error, len(list))
	var calls sync.WaitGroup
	for i, element := range list {
		calls.Go(func() { errs[i] = f(element) })
	}
	calls.Wait()
	return errors.Join(errs...)
}
