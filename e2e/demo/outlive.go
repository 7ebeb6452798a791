package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// outlive kills and restarts both servers in turn, twice, while a client sends requests on one connection.
func (s *stage) outlive() error {
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	if err := s.WaitUp(ctx); err != nil {
		return err
	}
	c, err := s.dial(ctx, twoLegs)
	if err != nil {
		return err
	}
	if err := errors.Join(getSmall(c), s.waitProtected(ctx, c)); err != nil {
		return err
	}
	fmt.Printf("%-52s%s\n", "While one connection sends requests", "longest pause")
	responses := 1
	for _, server := range []string{"s1", "s2", "s1", "s2"} {
		restarted := make(chan error, 1)
		go func() { restarted <- s.restart(ctx, server, c) }()
		var pause time.Duration
		for len(restarted) == 0 {
			began := time.Now()
			if err := getSmall(c); err != nil {
				cancel()
				return errors.Join(err, <-restarted)
			}
			responses++
			pause = max(pause, time.Since(began))
			time.Sleep(10 * time.Millisecond)
		}
		if err := <-restarted; err != nil {
			return err
		}
		fmt.Printf("  %-50s%10d ms\n", server+" is killed, restarts, and joins the connection", pause.Milliseconds())
	}
	fmt.Printf("The connection has outlived both servers twice. All %d responses were right.\n\n", responses)
	return nil
}

// restart kills a server and starts it again. It returns when the server has joined the connection.
func (s *stage) restart(ctx context.Context, server string, c *rig.Conn) error {
	if err := s.servers[server].Kill(); err != nil {
		return err
	}
	err := s.Gateway.Until(ctx, server+" to be down", func(st admin.Status) error {
		for _, known := range st.Servers {
			if known.Service == "web" && known.Name == server && known.Healthy {
				return errors.New("it counts as healthy")
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := s.startServer(server); err != nil {
		return err
	}
	return s.waitProtected(ctx, c)
}

// waitProtected waits until a connection would survive the loss of a server.
func (s *stage) waitProtected(ctx context.Context, c *rig.Conn) error {
	return lab.Until(ctx, "the connection to have a backup", func() error {
		list, err := s.Gateway.Admin.Connections(ctx, admin.ConnFilter{Client: c.LocalAddr().String()})
		if err == nil && (len(list.Connections) != 1 || !list.Connections[0].Protected) {
			err = fmt.Errorf("the gateway reports %+v", list.Connections)
		}
		return err
	})
}

// getSmall requests the small file, and checks it.
func getSmall(c *rig.Conn) error {
	r, err := c.Get("/small")
	if err != nil {
		return err
	}
	return small.Check(r.Body)
}
