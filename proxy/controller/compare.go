package controller

import (
	"fmt"
	"slices"

	"sttcp/proxy/operator/ops"
	"sttcp/proxy/servers/state"
	"sttcp/proxy/streams/compare"
)

// Samples returns the latest differences between the responses of a service's servers, the oldest first. If there are none and
// the service has nothing to compare, the error explains why, and what to do instead.
func (c *Controller) Samples(name string) ([]compare.Sample, error) {
	i := slices.IndexFunc(c.services, func(s *service) bool { return s.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("service %q: %w", name, ops.ErrUnknown)
	}
	s := c.services[i]
	if samples := c.observer.Samples(s.ID); len(samples) > 0 {
		return samples, nil
	}
	return nil, checkComparable(s.published.Load())
}

// checkComparable returns why the data plane does not get two responses to the service's requests, or nil.
func checkComparable(s *state.Service) error {
	switch {
	case s.Config.SSH != nil:
		return fmt.Errorf("service %s has ssh, whose output only the worker sees; "+
			"run the command on each server's own address, and compare the outputs with diff", s.Name)
	case s.Config.IsFTP():
		return fmt.Errorf("service %s is FTP, where only one server executes a read, so there is no second response; "+
			"compare the servers' files with rsync --dry-run --checksum", s.Name)
	case len(s.Servers) < 2:
		return fmt.Errorf("service %s has one server, so there is no second response; add another one to servers", s.Name)
	case s.Config.Legs == 1:
		return fmt.Errorf("service %s has legs: 1 (the default of protocol: http), so there is no second response; "+
			"to compare, add a service with these servers at another port and legs: 2, and only read through it, "+
			"because both servers then execute every write", s.Name)
	}
	answering := 0
	for _, server := range s.States {
		if server.IsUp() {
			answering++
		}
	}
	if answering < 2 {
		return fmt.Errorf("fewer than two servers answer for service %s: %s. To fix it: %s",
			s.Name, s.Redundancy.Reason, s.Redundancy.Help)
	}
	return nil
}
