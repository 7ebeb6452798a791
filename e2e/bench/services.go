package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// This file measures what the death of a machine costs if many services use it. The machine is s3. The proxies check each server every
// two seconds, and mark it down after two failures.

const (
	firstServicePort = 20000
	statefulPort     = 7
	// deathTime is the time after the death for which the processor time is counted. All services have noticed it after half of that.
	deathTime = 10 * time.Second
	// failoverDelay is the time after the death at which the primary of an unrelated, stateful service dies too. The other
	// services are just marking their server down then.
	failoverDelay = 3 * time.Second
)

// survivors is the network in which the machine s4 has all addresses.
var survivors = netip.MustParsePrefix("10.77.0.0/16")

// estate is a number of services, each with one server on s3 and one on s4.
type estate struct {
	services int
	isMixed  bool // each service has another address of s4, so no two services have the same servers
}

func (e estate) String() string {
	if e.isMixed {
		return fmt.Sprint(e.services, ", different servers")
	}
	return fmt.Sprint(e.services, ", the same servers")
}

// survivor returns the address of a service's second server.
func (e estate) survivor(service int) netip.Addr {
	address := survivors.Addr().As4()
	if e.isMixed {
		address[2], address[3] = byte(service/200), byte(service%200)
	}
	return netip.AddrFrom4(address).Next()
}

// deathCost is the result of one run, in milliseconds.
type deathCost struct{ idle, death, pause float64 }

// compareDeaths prints the cost of a death for each estate and proxy.
func compareDeaths(ctx context.Context, runs int, other string) error {
	type proxy struct{ name, host, program string }
	proxies := []proxy{{"HAProxy", "haproxy", ""}, {"gateway", "g1", ""}}
	if other != "" {
		proxies = append(proxies, proxy{"before", "g1", other})
	}
	fmt.Printf("%-26s%-10s%16s%20s%24s\n", "services", "proxy", "10 s idle, ms", "10 s with death, ms", "another failover, ms")
	for _, e := range []estate{{100, false}, {1000, false}, {100, true}, {1000, true}} {
		for _, p := range proxies {
			var idle, death, pause []float64
			for range runs {
				got, err := e.measure(ctx, p.host, p.program)
				if err != nil {
					return fmt.Errorf("measure %s with the services %v: %w", p.name, e, err)
				}
				idle, death, pause = append(idle, got.idle), append(death, got.death), append(pause, got.pause)
			}
			fmt.Printf("%-26v%-10s%16.0f%20.0f", e, p.name, median(idle), median(death))
			if p.host != "haproxy" {
				fmt.Printf("%24.0f", median(pause))
			}
			fmt.Println()
		}
	}
	return nil
}

// measure runs a proxy in a lab of its own, and lets s3 die.
func (e estate) measure(ctx context.Context, host, program string) (got deathCost, err error) {
	l, err := lab.New(lab.Options{Cards: lab.NoCards, Hosts: lab.Standard("client", host, "s1", "s2", "s3", "s4")})
	if err != nil {
		return got, err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	if err := e.startServers(ctx, l.Host(host)); err != nil {
		return got, err
	}
	failOver := func() (time.Duration, error) { return 0, nil }
	if host == "haproxy" {
		err = e.startHAProxy(ctx, l)
	} else {
		failOver, err = e.startGateway(ctx, l, program)
	}
	if err != nil {
		return got, err
	}
	time.Sleep(failoverDelay) // the start has ended
	if got.idle, err = processorTimeDuring(l.Host(host), func() error { return nil }); err != nil {
		return got, err
	}
	got.death, err = processorTimeDuring(l.Host(host), func() error {
		_, deathErr := l.Host("s3").PowerOff()
		time.Sleep(failoverDelay)
		pause, err := failOver()
		got.pause = microseconds(pause) / 1000
		return errors.Join(deathErr, err)
	})
	return got, err
}

// processorTimeDuring returns the milliseconds that a host's programs use while a function runs, and until deathTime has passed.
func processorTimeDuring(h *lab.Host, run func() error) (float64, error) {
	end := time.Now().Add(deathTime)
	before, beforeErr := h.ProcessorTime()
	err := run()
	time.Sleep(time.Until(end))
	after, afterErr := h.ProcessorTime()
	return microseconds(after-before) / 1000, errors.Join(beforeErr, err, afterErr)
}

func (e estate) startServers(ctx context.Context, proxy *lab.Host) error {
	l := proxy.Lab
	var listens strings.Builder
	for i := range e.services {
		fmt.Fprintf(&listens, "listen %d;", firstServicePort+i)
	}
	errs := []error{l.Host("s4").IP("route add local %v dev lo", survivors), proxy.IP("route add %v via %v", survivors, l.Host("s4").Addr4())}
	for _, name := range []string{"s3", "s4"} {
		_, err := rig.StartNginx(ctx, l.Host(name), l.Dir, listens.String())
		errs = append(errs, err)
	}
	for _, name := range []string{"s1", "s2"} {
		_, err := rig.StartTestServer(ctx, l.Host(name), statefulPort)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (e estate) startHAProxy(ctx context.Context, l *lab.Lab) error {
	var sections strings.Builder
	for i := range e.services {
		fmt.Fprintf(&sections, "listen a%d\n  bind :%[1]d\n  server s3 %v:%[1]d inter 2s\n  server s4 %[3]v:%[1]d inter 2s\n",
			firstServicePort+i, l.Host("s3").Addr4(), e.survivor(i))
	}
	_, err := rig.StartHAProxyWith(ctx, l.Host("haproxy"), sections.String(), []int{statefulPort}, l.Host("s1"), l.Host("s2"))
	return err
}

// startGateway starts the gateway. failOver lets the stateful service's primary die, and returns the pause of an open connection.
func (e estate) startGateway(ctx context.Context, l *lab.Lab, program string) (failOver func() (time.Duration, error), err error) {
	config := rig.Config{Program: program, Services: []rig.Service{{Name: "db", Ports: fmt.Sprint(statefulPort), Extra: "stateful: true"}}}
	for i := range e.services {
		config.Services = append(config.Services, rig.Service{
			Name: fmt.Sprint("a", i), Ports: fmt.Sprint(firstServicePort + i), Extra: "legs: 1\nhealth: {interval: 2s, fall: 2}",
			Servers: []string{"s3", "s4"}, ServerAddresses: map[string]netip.Addr{"s4": e.survivor(i)},
		})
	}
	scene := rig.Scene{Lab: l}
	if err := scene.Start(ctx, config); err != nil {
		return nil, err
	}
	return func() (time.Duration, error) {
		c, err := rig.Dial(ctx, l.Host("client"), netip.AddrPortFrom(lab.VIP4, statefulPort))
		if err != nil {
			return 0, err
		}
		defer c.Close()
		if err := errors.Join(c.SetDeadline(time.Now().Add(time.Minute)), c.Ask("say before", "before")); err != nil {
			return 0, err
		}
		_, err = l.Host("s1").PowerOff()
		began := time.Now()
		err = errors.Join(err, c.Ask("say after", "after"))
		return time.Since(began), err
	}, nil
}
