package proxy

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"sttcp/proxy/servers"
)

// ErrUnknown means that the configuration has no service or server with the given name.
var ErrUnknown = errors.New("not configured")

var errAmbiguous = errors.New("several services have a server with this name")

// Order carries out an operator's command about a service or a server. A server's name can be SERVICE/SERVER.
// Order returns the consequences of the command, in sentences. If the command needs a confirmation and
// confirmed is false, it changes nothing, and the error contains the consequences.
func (c *Controller) Order(ctx context.Context, action servers.Action, name string, confirmed bool) (cost []string, err error) {
	var g *group
	command := servers.Command{Action: action, Name: name, Confirmed: confirmed}
	if action == servers.FreezeService || action == servers.ThawService {
		g, command.Target, err = c.findService(name)
	} else {
		g, command.Target, err = c.findServer(command)
	}
	if err != nil {
		return nil, err
	}
	if g.vip.isStandby.Load() {
		return nil, fmt.Errorf("%s %s: another gateway serves virtual IP %s; run the command there (see sttcp status)",
			action, name, g.vip.name)
	}
	loads := c.loads(g, &tally{})
	err = c.call(func() (err error) {
		cost, err = c.command(g, command, loads)
		return err
	})
	switch {
	case errors.Is(err, servers.ErrUnconfirmed):
		return nil, fmt.Errorf("%w. %s Use --yes to confirm", err, strings.Join(cost, " "))
	case err != nil:
		return nil, err
	case action == servers.FreezeService:
		return cost, wait(ctx, "until all requests are answered", c.isQuiet(g.services[command.Target]))
	case action == servers.DrainServer || action == servers.MaintServer:
		return cost, wait(ctx, "until another server has replaced "+name, c.inLoop(func() bool { return !g.state.Deciding() }))
	case action == servers.ReadyServer || action == servers.PromoteServer:
		return cost, wait(ctx, "until "+name+" is in sync", c.inLoop(func() bool { return !g.isStale(command) }))
	}
	return cost, nil
}

// command passes a command to a group, unless it needs a confirmation, and returns its cost. It runs in the loop.
func (c *Controller) command(g *group, command servers.Command, loads [][]servers.Load) (cost []string, err error) {
	if cost, err = g.state.Cost(command, loads); err != nil {
		return nil, err
	}
	if !command.Confirmed && g.state.Closes(command, loads) {
		return cost, fmt.Errorf("%s %s: %w", command.Action, command.Name, servers.ErrUnconfirmed)
	}
	effects, err := g.state.Do(time.Now(), command)
	c.carryOut(g, effects)
	return cost, err
}

// orderTimeout limits how long a command waits for connections.
const orderTimeout = 20 * time.Second

// wait waits until done returns true, at most for orderTimeout. `what` describes this condition for the error.
func wait(ctx context.Context, what string, done func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	if err := poll(ctx, done); err != nil {
		return fmt.Errorf("the command is in force; wait %s: %w", what, err)
	}
	return nil
}

// inLoop returns a function that has the loop check a condition. After Close the condition counts as false.
func (c *Controller) inLoop(condition func() bool) func() bool {
	return func() (holds bool) {
		_ = c.call(func() error { holds = condition(); return nil })
		return holds
	}
}

// isStale reports whether the server that a command names is stale. It runs in the loop.
func (g *group) isStale(command servers.Command) bool {
	for _, s := range g.services {
		if command.Names(s.Name, s.Servers[command.Target].Name) && g.state.Status(s.Index, command.Target).State == servers.Stale {
			return true
		}
	}
	return false
}

func (c *Controller) findService(name string) (*group, int, error) {
	for _, s := range c.services {
		if s.Name == name {
			return s.group, s.Index, nil
		}
	}
	return nil, 0, fmt.Errorf("service %q: %w", name, ErrUnknown)
}

// findServer returns the group of the server that a command names, and the server's index in it.
func (c *Controller) findServer(command servers.Command) (found *group, server int, err error) {
	for _, s := range c.services {
		for i, each := range s.Servers {
			if command.Names(s.Name, each.Name) {
				if found != nil && (found != s.group || server != i) {
					return nil, 0, fmt.Errorf("server %q: %w; use SERVICE/%[1]s", command.Name, errAmbiguous)
				}
				found, server = s.group, i
			}
		}
	}
	if found == nil {
		return nil, 0, fmt.Errorf("server %q: %w", command.Name, ErrUnknown)
	}
	return found, server, nil
}
