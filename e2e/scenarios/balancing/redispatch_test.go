package balancing

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// The health checks go to another port than the clients, so that the checks never notice the failures of these tests.
const clientsPort, checkedPort = 7000, 7001

// newFourServers starts a service with four servers for each of some settings, at the ports 8000 and up. Each server is "refuses",
// "silent" or "works".
func newFourServers(t *testing.T, servers [4]string, settings func(*world.World) []string) (w *world.World, ports []int) {
	t.Helper()
	w = world.New(t, lab.Options{}, "s3", "s4")
	var addresses []string
	for i, state := range servers {
		name := fmt.Sprint("s", i+1)
		addresses = append(addresses, fmt.Sprint(name, ":", clientsPort))
		w.ServeOn(name, world.TestServer(checkedPort))
		w.Route(world.Clients4, name)
		switch state {
		case "works":
			w.ServeOn(name, world.TestServer(clientsPort))
		case "silent":
			_, err := w.Lab.Host(name).DropArriving(fmt.Sprint("tcp dport ", clientsPort))
			w.Must(err)
		}
	}
	var config rig.Config
	for i, keys := range settings(w) {
		ports = append(ports, 8000+i)
		config.Services = append(config.Services, rig.Service{
			Name: fmt.Sprint("p", 8000+i), Ports: fmt.Sprint(8000 + i), Servers: addresses,
			Extra: fmt.Sprintf("health: {port: %d}\n%s", checkedPort, keys),
		})
	}
	w.MustStart(config)
	return w, ports
}

func plainSettings(*world.World) []string {
	return []string{
		"legs: 1", "legs: 2", "legs: 1\nbalance: source", "legs: 2\nbalance: source", "legs: 1\nbalance: leastconn", "legs: 2\nsource: client",
	}
}

func dialPort(w *world.World, port int) (*rig.Conn, error) {
	c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, uint16(port)))
	if err == nil {
		w.Cleanup(func() { _ = c.Close() })
	}
	return c, err
}

// TestServersFailTogether checks that each new client finds the only server that works.
func TestServersFailTogether(t *testing.T) {
	t.Parallel()
	for name, servers := range map[string][4]string{
		"refusals": {"refuses", "refuses", "refuses", "works"},
		"silence":  {"silent", "silent", "works", "silent"},
		"both":     {"silent", "refuses", "silent", "works"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, ports := newFourServers(t, servers, plainSettings)
			w.ForAll(4*len(ports), func(i int) error {
				port := ports[i%len(ports)]
				c, err := dialPort(w, port)
				if err != nil {
					return err
				}
				return c.Ask("say hello", "hello")
			})
		})
	}
}

// TestTerminatedClientFindsLastServer is the same for a connection that the worker opens with a ticket.
func TestTerminatedClientFindsLastServer(t *testing.T) {
	t.Parallel()
	var site rig.Site
	w, ports := newFourServers(t, [4]string{"refuses", "silent", "refuses", "works"}, func(w *world.World) []string {
		site = w.NewSite("site")
		return []string{site.Termination()}
	})
	w.Echoes(w.DialTLS(site, lab.VIP4, ports[0]))
}

// TestAllServersRefuse checks that the search for a further server ends, and needs no retransmission of the client's SYN.
func TestAllServersRefuse(t *testing.T) {
	t.Parallel()
	w, ports := newFourServers(t, [4]string{"refuses", "refuses", "refuses", "refuses"}, plainSettings)
	const onlyFirstSYN = `table inet once {
		set seen { type inet_service . inet_service; flags dynamic; }
		chain out {
			type filter hook output priority 0
			tcp flags == syn tcp sport . tcp dport @seen drop
			tcp flags == syn add @seen { tcp sport . tcp dport }
		}
	}`
	_, err := w.Lab.Host(world.ClientHost).Run(w.Ctx, "nft", onlyFirstSYN)
	w.Must(err)
	for _, port := range ports {
		if _, err := dialPort(w, port); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("port %d: %v, want a refusal", port, err)
		}
	}
}
