package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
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
	idleTime         = 10 * time.Second
	deathLimit       = 5 * time.Minute // for all services to notice the death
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
type deathCost struct {
	idle    float64 // processor time during idleTime, before the death
	noticed float64 // time until all services have marked the server down
	death   float64 // processor time until then
	pause   float64 // of the stateful service's client
}

// runningProxy is HAProxy or a gateway.
type runningProxy struct {
	*lab.Process
	downText string // its log has this once for each service that has marked s3 down
	// failOver lets the stateful service's primary die, and returns the pause of an open connection.
	failOver func() (time.Duration, error)
}

// compareDeaths prints the cost of a death for each estate and proxy whose name matches.
func compareDeaths(ctx context.Context, runs int, other string, rows, columns *regexp.Regexp) error {
	type proxy struct{ name, host, program string }
	proxies := []proxy{{"HAProxy", "haproxy", ""}, {"gateway", "g1", ""}}
	if other != "" {
		proxies = append(proxies, proxy{"before", "g1", other})
	}
	fmt.Printf("%-26s%-10s%16s%16s%20s%24s\n", "services", "proxy", "10 s idle, ms", "noticed in, ms", "until then, ms", "another failover, ms")
	for _, e := range []estate{{0, false}, {100, false}, {1000, false}, {100, true}, {1000, true}} {
		for _, p := range proxies {
			if !rows.MatchString(e.String()) || !columns.MatchString(p.name) {
				continue
			}
			var idle, noticed, death, pause []float64
			for range runs {
				got, err := e.measure(ctx, p.host, p.program)
				if err != nil {
					return fmt.Errorf("measure %s with the services %v: %w", p.name, e, err)
				}
				idle, noticed = append(idle, got.idle), append(noticed, got.noticed)
				death, pause = append(death, got.death), append(pause, got.pause)
			}
			fmt.Printf("%-26v%-10s%16.0f%16.0f%20.0f", e, p.name, median(idle), median(noticed), median(death))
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
	var proxy runningProxy
	if host == "haproxy" {
		proxy, err = e.startHAProxy(ctx, l)
	} else {
		proxy, err = e.startGateway(ctx, l, program)
	}
	if err != nil {
		return got, err
	}
	time.Sleep(failoverDelay) // the start has ended
	return e.measureDeath(ctx, proxy)
}

func (e estate) measureDeath(ctx context.Context, proxy runningProxy) (got deathCost, err error) {
	atStart, startErr := proxy.Host.ProcessorTime()
	time.Sleep(idleTime)
	atDeath, idleErr := proxy.Host.ProcessorTime()
	_, deathErr := proxy.Host.Lab.Host("s3").PowerOff()
	began := time.Now()
	var pause time.Duration
	failedOver := make(chan error)
	time.AfterFunc(failoverDelay, func() {
		var err error
		pause, err = proxy.failOver()
		failedOver <- err
	})
	ctx, cancel := context.WithTimeout(ctx, deathLimit)
	defer cancel()
	for strings.Count(proxy.Log(), proxy.downText) < e.services && ctx.Err() == nil {
		time.Sleep(50 * time.Millisecond)
	}
	noticed := time.Since(began)
	atEnd, endErr := proxy.Host.ProcessorTime()
	err = errors.Join(startErr, idleErr, deathErr, endErr, ctx.Err(), <-failedOver)
	return deathCost{milliseconds(atDeath - atStart), milliseconds(noticed), milliseconds(atEnd - atDeath), milliseconds(pause)}, err
}

func milliseconds(d time.Duration) float64 { return microseconds(d) / 1000 }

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

func (e estate) startHAProxy(ctx context.Context, l *lab.Lab) (runningProxy, error) {
	var sections strings.Builder
	for i := range e.services {
		fmt.Fprintf(&sections, "listen a%d\n  bind :%[1]d\n  server s3 %v:%[1]d inter 2s\n  server s4 %[3]v:%[1]d inter 2s\n",
			firstServicePort+i, l.Host("s3").Addr4(), e.survivor(i))
	}
	process, err := rig.StartHAProxyWith(ctx, l.Host("haproxy"), sections.String(), []int{statefulPort}, l.Host("s1"), l.Host("s2"))
	return runningProxy{process, "/s3 is DOWN", func() (time.Duration, error) { return 0, nil }}, err
}

func (e estate) startGateway(ctx context.Context, l *lab.Lab, program string) (runningProxy, error) {
	config := rig.Config{Program: program, Services: []rig.Service{{Name: "db", Ports: fmt.Sprint(statefulPort), Extra: "stateful: true"}}}
	for i := range e.services {
		config.Services = append(config.Services, rig.Service{
			Name: fmt.Sprint("a", i), Ports: fmt.Sprint(firstServicePort + i), Extra: "legs: 1\nhealth: {interval: 2s, fall: 2}",
			Servers: []string{"s3", "s4"}, ServerAddresses: map[string]netip.Addr{"s4": e.survivor(i)},
		})
	}
	scene := rig.Scene{Lab: l}
	if err := scene.Start(ctx, config); err != nil {
		return runningProxy{}, err
	}
	failOver := func() (time.Duration, error) {
		c, err := rig.Dial(ctx, l.Host("client"), netip.AddrPortFrom(lab.VIP4, statefulPort))
		if err != nil {
			return 0, err
		}
		defer c.Close()
		if err := errors.Join(c.SetDeadline(time.Now().Add(deathLimit)), c.Ask("say before", "before")); err != nil {
			return 0, err
		}
		_, err = l.Host("s1").PowerOff()
		began := time.Now()
		err = errors.Join(err, c.Ask("say after", "after"))
		return time.Since(began), err
	}
	return runningProxy{scene.Gateway.Process, "server=s3 from=up to=down", failOver}, nil
}
