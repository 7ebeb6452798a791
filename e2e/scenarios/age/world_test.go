package age

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// ages are those of the oldest connections, in days. A signed 32-bit count of milliseconds overflows before the lowest age, and
// an unsigned one before the next.
var ages = []int{500, 60, 25}

// smallTable limits the memory that rig.Scene.Age must go through.
const smallTable = "max_connections: 2048"

// cluster has the nodes of a cluster that can run stateful services.
var cluster = []string{"g1", "g2", "w1"}

// ageWorld is a world with several services, whose clients grow old.
type ageWorld struct {
	*world.World
	services []service
	clients  []*client
	// requests is locked for reading by each request, and for writing while time jumps. No real request takes days.
	requests sync.RWMutex
}

// newAgeWorld starts the servers of the services with these names. Its network has g1, and the other nodes.
func newAgeWorld(t *testing.T, names []string, nodes ...string) *ageWorld {
	t.Helper()
	w := &ageWorld{World: world.New(t, lab.Options{}, slices.DeleteFunc(slices.Clone(nodes), isFirstGateway)...)}
	w.services = slices.DeleteFunc(allServices(w.World), func(s service) bool { return !slices.Contains(names, s.name) })
	if len(w.services) != len(names) {
		t.Fatalf("one of the services %q does not exist", names)
	}
	w.StartPrograms = w.startServers
	w.Must(w.startServers(w.Ctx, w.Lab.Host("s1")), w.startServers(w.Ctx, w.Lab.Host("s2")))
	return w
}

func isFirstGateway(node string) bool { return node == "g1" }

// startServers starts the programs of all services on a host.
func (w *ageWorld) startServers(ctx context.Context, h *lab.Host) error {
	isServed := map[int]bool{}
	for _, s := range w.services {
		if isServed[s.serverPort] {
			continue
		}
		isServed[s.serverPort] = true
		if _, err := s.newDialog().Serve(ctx, h); err != nil {
			return err
		}
	}
	return nil
}

// config returns the configuration of a cluster's nodes. Without voters, it is that of a single gateway.
func (w *ageWorld) config(voters ...string) rig.Config {
	c := rig.Config{Voters: voters, Timing: world.UsualTiming(), NodeKeys: smallTable}
	for _, s := range w.services {
		c.Services = append(c.Services, s.config())
	}
	return c
}

// client is a connection with its dialog.
type client struct {
	*rig.Conn
	service service
	name    string
	ask     func() error // sends the next request, and checks the response
	talk    *rig.Client  // calls ask again and again; nil: the client is idle
}

// connect adds an idle client, which has logged in and got one response. It sends no keep-alives of its own.
func (w *ageWorld) connect(s service, description string) *client {
	w.Helper()
	c := &client{Conn: w.Dial(lab.VIP4, s.port), service: s, name: fmt.Sprintf("the %s client of %s", description, s.name)}
	w.Must(c.SetKeepAlive(false))
	if s.site != nil {
		w.Must(c.Encrypt(*s.site))
	}
	dialog, asked := s.newDialog(), 0
	c.ask = func() error {
		w.requests.RLock()
		defer w.requests.RUnlock()
		defer func() { _ = c.SetDeadline(time.Time{}) }() // an SSH client also reads while it is idle
		asked++
		return errors.Join(c.SetDeadline(time.Now().Add(world.Patience/2)), dialog.Ask(c.Conn, asked))
	}
	w.Must(dialog.Login(c.Conn))
	w.Must(c.ask())
	w.clients = append(w.clients, c)
	return c
}

// connectIdle adds an idle client of each service.
func (w *ageWorld) connectIdle() {
	w.Helper()
	for _, s := range w.services {
		w.connect(s, "idle")
	}
}

// connectOld adds an idle and a busy client of each service for each of the ages, and lets time pass until they have these ages.
func (w *ageWorld) connectOld() {
	w.Helper()
	const pause = 150 * time.Millisecond // so short that the gateway never takes the connection for idle
	for i, days := range ages {
		for _, s := range w.services {
			w.connect(s, fmt.Sprintf("idle %d-day-old", days))
			busy := w.connect(s, fmt.Sprintf("busy %d-day-old", days))
			busy.talk = rig.Repeat(pause, busy.ask)
		}
		w.waitProtected()
		if i+1 < len(ages) {
			days -= ages[i+1]
		}
		w.passDays(days)
	}
}

// passDays makes all connections older. It takes two steps, and each connection carries a request or a keep-alive after each
// step. So no connection is silent for 25 days, which the limit of `keepalive` rules out.
func (w *ageWorld) passDays(days int) {
	w.Helper()
	const steps = 2
	if len(w.Gateways) > 1 {
		for _, c := range w.clients {
			w.WaitReplicated(c.Conn)
		}
	}
	for range steps {
		w.requests.Lock()
		err := w.Age(w.Ctx, time.Duration(days)*rig.Day/steps)
		w.requests.Unlock()
		w.Must(err)
		w.Until("a packet on each connection", func() error {
			list, err := w.Gateway.Admin.Connections(w.Ctx, admin.ConnFilter{})
			for _, c := range list.Connections {
				if c.SilenceMS > time.Hour.Milliseconds() {
					return fmt.Errorf("one connection is %+v", c)
				}
			}
			return err
		})
	}
}

// waitProtected waits until each connection with two legs would survive the loss of a server.
func (w *ageWorld) waitProtected() {
	w.Helper()
	for _, c := range w.clients {
		if c.service.legs == 2 {
			w.Until("the protection of "+c.name, func() error { return w.ProtectedBy(c.Conn, "s1", "s2") })
		}
	}
}

// allGoOn checks that each client gets the response to a request that begins after this call. It reports each client that fails.
func (w *ageWorld) allGoOn() {
	w.Helper()
	var running sync.WaitGroup
	for _, c := range w.clients {
		running.Go(func() {
			if err := c.goOn(w.Ctx); err != nil {
				w.Errorf("%s (%v): %v", c.name, c.LocalAddr(), err)
			}
		})
	}
	if running.Wait(); w.Failed() {
		w.FailNow()
	}
}

func (c *client) goOn(ctx context.Context) error {
	if c.talk == nil {
		return c.ask()
	}
	return c.talk.Reach(ctx, c.talk.Value()+2)
}
