package proxy

import (
	"errors"
	"fmt"

	"sttcp/proxy/join"
	"sttcp/proxy/servers"
)

// request is what a running order wants of the connections of a service with a session. The zero value is nothing.
type request struct {
	settles bool // they stop at their next boundaries
	order   join.Order
}

// steering is what the Joiner knows about operators' orders for a service.
type steering struct {
	freeze join.Freeze
	order  join.Order
}

var errBusy = errors.New("another order about it is running; wait for it, or interrupt it")

// request puts a request for a service in force until the caller calls release. Only one order at a time can
// have one.
func (c *Controller) request(s *service, wanted request) (release func(), err error) {
	err = c.call(func() error {
		if s.request != nil {
			return fmt.Errorf("service %s: %w", s.Name, errBusy)
		}
		s.request = &wanted
		c.steerJoiner(s)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return func() {
		_ = c.call(func() error { // after Close, the next process begins without requests
			s.request = nil
			c.steerJoiner(s)
			return nil
		})
	}, nil
}

// steerJoiner passes to the Joiner what follows from the group's state and the service's request. Call it when the plane
// has this state. It runs in the loop.
func (c *Controller) steerJoiner(s *service) {
	var now steering
	if s.request != nil {
		now.order = s.request.order
	}
	if returning := s.group.state.Returning(); returning != servers.None && s.Config.Stateful {
		now.order = join.Order{Kind: join.OrderSwitchOn, Server: s.Servers[returning].ID}
	}
	switch {
	case s.group.state.Frozen(s.Index):
		now.freeze = join.Frozen
	case s.request != nil && s.request.settles:
		now.freeze = join.Settling
	}
	if s.steering != now {
		s.steering = now
		c.joiner.SetOrder(s.ID, now.order)
		c.joiner.SetFreeze(s.ID, now.freeze)
	}
}
