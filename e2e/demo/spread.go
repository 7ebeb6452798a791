package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

const spreadIntro = `ONE ADDRESS ON THREE GATEWAYS (spread: true). The router spreads the flows, and each gateway serves a third.

    client ---- router ----+---- g1, g2, g3  10.6.0.100 ----+---- s1, s2  nginx

`

// crowdSize is the number of connections to the shared address.
const crowdSize = 90

// showSpread shows gateways that share an address, in a lab of their own.
func showSpread(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	fmt.Print(spreadIntro)
	spread := rig.Spread{Gateways: 3, Shards: 6}
	l, err := lab.New(lab.Options{Cards: lab.NoCards, Hosts: spread.Hosts()})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	s := newStage(ctx, l, "rc")
	err = errors.Join(small.WriteFile(l.Dir+"/site/small"), s.startServer("s1"), s.startServer("s2"),
		s.Start(ctx, spread.Config(rig.Service{Name: "shop", Ports: "80", Extra: "protocol: http"})))
	if err == nil {
		err = s.disturbCrowd()
	}
	if err != nil {
		return fmt.Errorf("one address on three gateways: %w%s", err, s.logs())
	}
	return nil
}

// disturbCrowd opens connections, and takes them through a re-hash and the loss of a gateway.
func (s *stage) disturbCrowd() error {
	if err := s.RouteShared(s.Gateways...); err != nil {
		return err
	}
	var crowd []*rig.Conn
	for range crowdSize {
		c, err := s.dial(s.ctx, netip.AddrPortFrom(rig.Shared4, 80))
		if err != nil {
			return err
		}
		crowd = append(crowd, c)
	}
	fmt.Printf("%-52s%s\n", fmt.Sprintf("While %d connections send requests", crowdSize), "longest pause")
	for _, event := range []struct {
		title  string
		happen func() error
	}{
		{"the router sends the flows to other gateways", s.Rehash},
		{"a gateway is lost, and the others divide its part", s.cutOffGateway},
	} {
		if err := event.happen(); err != nil {
			return err
		}
		pause, err := keepBusy(crowd)
		if err != nil {
			return fmt.Errorf("%s: %w", event.title, err)
		}
		fmt.Printf("  %-50s%10d ms\n", event.title, pause.Milliseconds())
	}
	fmt.Print("No connection was lost, and every response was right.\n\n")
	return nil
}

// cutOffGateway cuts a gateway off, and removes its route as BGP would.
func (s *stage) cutOffGateway() error {
	if _, err := s.Gateway.Host.Isolate(); err != nil {
		return err
	}
	return s.RouteShared(s.Others(s.Gateway)...)
}

// keepBusy sends requests on all connections in turn for at least a second, and returns the longest wait for a response.
func keepBusy(crowd []*rig.Conn) (pause time.Duration, err error) {
	for end := time.Now().Add(time.Second); time.Now().Before(end); {
		for _, c := range crowd {
			began := time.Now()
			if err := getSmall(c); err != nil {
				return 0, err
			}
			pause = max(pause, time.Since(began))
		}
	}
	return pause, nil
}
