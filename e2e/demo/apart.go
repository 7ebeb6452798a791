package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// showApart runs show with one gateway and one service, in a lab of its own. A server that is killed there need not return.
func showApart(
	ctx context.Context, service rig.Service, serve func(context.Context, *lab.Host) (*lab.Process, error), show func(*stage) error,
) (err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	l, err := lab.New(lab.Options{Cards: lab.NoCards, Hosts: lab.Standard("client", "g1", "s1", "s2")})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	for _, server := range []string{"s1", "s2"} {
		if _, err := serve(ctx, l.Host(server)); err != nil {
			return err
		}
	}
	s := newStage(ctx, l, "client")
	err = s.Start(ctx, rig.Config{Services: []rig.Service{service}})
	if err == nil {
		err = show(s)
	}
	if err != nil {
		return fmt.Errorf("service %s: %w%s", service.Name, err, s.logs())
	}
	return nil
}

// killPrimary kills all programs on the primary of a service, and returns that server's name.
func (s *stage) killPrimary(service string) (string, error) {
	primary, err := s.Gateway.Primary(s.ctx, service)
	if err != nil {
		return "", err
	}
	return primary, s.Lab.Host(primary).KillAll()
}
