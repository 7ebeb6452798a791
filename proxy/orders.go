package proxy

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"sttcp/proxy/datapath"
	"sttcp/proxy/servers"
)

// ErrUnknown means that the configuration has no service or server with the given name.
var ErrUnknown = errors.New("not configured")

var errAmbiguous = errors.New("several services have a server with this name")

// Order carries out an operator's command about a service or a server. A server's name can be SERVICE/SERVER.
// Order returns the consequences of the command, in sentences. If the command needs a confirmation and
// confirmed is false, it changes nothing, and the error contains the consequences.
func (p *Controller) Order(ctx context.Context, action servers.Action, name string, confirmed bool) (cost []string, err error) {
	g, c := (*group)(nil), servers.Command{Action: action, Name: name, Confirmed: confirmed}
	if action == servers.FreezeService || action == servers.ThawService {
		g, c.Target, err = p.findService(name)
	} else {
		g, c.Target, err = p.findServer(c)
	}
	if err != nil {
		return nil, err
	}
	if g.services[0].standby.Load() {
		return nil, fmt.Errorf("%s %s: another gateway serves virtual IP %s; run the command there (see sttcp status)", action, name, g.services[0].vip.Name)
	}
	cost, err = p.command(g, c)
	switch {
	case errors.Is(err, servers.ErrUnconfirmed):
		return nil, fmt.Errorf("%w. %s Use --yes to confirm", err, strings.Join(cost, " "))
	case err != nil:
		return nil, err
	case action == servers.FreezeService:
		return cost, p.wait(ctx, "until all requests are answered", p.isQuiet(g.services[c.Target]))
	case action == servers.DrainServer || action == servers.MaintServer:
		return cost, p.wait(ctx, "until another server has replaced "+name, func() bool { return !g.state.Deciding() })
	case action == servers.ReadyServer || action == servers.PromoteServer:
		return cost, p.wait(ctx, "until "+name+" is in sync", func() bool { return !g.isStale(c) })
	}
	return cost, nil
}

func (p *Controller) command(g *group, c servers.Command) ([]string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	loads := p.loads(g)
	cost, err := g.state.Cost(c, loads)
	if err != nil {
		return nil, err
	}
	if !c.Confirmed && g.state.Closes(c, loads) {
		return cost, fmt.Errorf("%s %s: %w", c.Action, c.Name, servers.ErrUnconfirmed)
	}
	effects, err := g.state.Do(time.Now(), c)
	p.carryOut(g, effects)
	return cost, err
}

// orderTimeout limits how long a command waits for connections.
const orderTimeout = 20 * time.Second

// wait waits until done returns true, at most for orderTimeout. `what` describes this condition for the error. It calls
// done with mu held.
func (p *Controller) wait(ctx context.Context, what string, done func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	err := poll(ctx, func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return done()
	})
	if err != nil {
		return fmt.Errorf("the command is in force; wait %s: %w", what, err)
	}
	return nil
}

// poll calls done every 25 ms until it returns true or ctx ends.
func poll(ctx context.Context, done func() bool) error {
	tick := time.NewTicker(restFor / 4)
	defer tick.Stop()
	for !done() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
	return nil
}

// isQuiet returns a function that reports whether the servers of a frozen service have neither received nor
// sent data for restFor. The function must be called repeatedly.
func (p *Controller) isQuiet(s *service) func() bool {
	var last uint64
	since := time.Now()
	return func() bool {
		sum := uint64(1)
		err := p.ownConnections(func(c datapath.Connection) bool {
			for _, l := range c.Legs {
				if c.Service == s.id {
					sum += uint64(l.Acked) + uint64(l.Sent)
				}
			}
			return true
		})
		if err != nil || sum != last {
			last, since = sum, time.Now()
		}
		return time.Since(since) >= restFor
	}
}

func (g *group) isStale(c servers.Command) bool {
	for v, s := range g.services {
		if c.Names(s.cfg.Name, s.servers[c.Target].Name) && g.state.Status(v, c.Target).State == servers.Stale {
			return true
		}
	}
	return false
}

func (p *Controller) findService(name string) (*group, int, error) {
	for _, s := range p.services {
		if s.cfg.Name == name {
			return s.group, s.index, nil
		}
	}
	return nil, 0, fmt.Errorf("service %q: %w", name, ErrUnknown)
}

// findServer returns the group of the server that a command names, and the server's index in it.
func (p *Controller) findServer(c servers.Command) (found *group, server int, err error) {
	for _, s := range p.services {
		for i, x := range s.servers {
			if c.Names(s.cfg.Name, x.Name) {
				if found != nil && (found != s.group || server != i) {
					return nil, 0, fmt.Errorf("server %q: %w; use SERVICE/%[1]s", c.Name, errAmbiguous)
				}
				found, server = s.group, i
			}
		}
	}
	if found == nil {
		return nil, 0, fmt.Errorf("server %q: %w", c.Name, ErrUnknown)
	}
	return found, server, nil
}
