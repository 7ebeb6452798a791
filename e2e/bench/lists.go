package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"regexp"
	"strconv"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// This file measures what a block list costs. Each proxy has two services at its host's addresses, of which one has the list.

const (
	listedPort, openPort = 7001, 7002
	listLimit            = time.Minute // for a proxy to serve its first client
)

// listCost is the result of one run.
type listCost struct {
	start, newAddress float64 // ms until a client is served
	peak              float64 // MiB of the proxy's process
	listed, open      float64 // us for a connection to each service
}

// compareLists prints the costs of each proxy with a list of one address, and with a million.
func compareLists(ctx context.Context, runs int) error {
	fmt.Printf("%-10s%10s%12s%12s%18s%26s%14s\n", "proxy", "prefixes", "start, ms", "peak, MiB", "new address, ms", "connection, listed, us", "open, us")
	for _, host := range []string{"haproxy", "g1"} {
		for _, prefixes := range []int{1, 1_000_000} {
			var start, peak, newAddress, listed, open []float64
			for range runs {
				got, err := measureList(ctx, host, prefixes)
				if err != nil {
					return fmt.Errorf("measure %s with %d prefixes: %w", host, prefixes, err)
				}
				start, peak, newAddress = append(start, got.start), append(peak, got.peak), append(newAddress, got.newAddress)
				listed, open = append(listed, got.listed), append(open, got.open)
			}
			fmt.Printf("%-10s%10d%12.0f%12.0f%18.0f%26.1f%14.1f\n", map[string]string{"haproxy": "HAProxy", "g1": "gateway"}[host], prefixes,
				median(start), median(peak), median(newAddress), median(listed), median(open))
		}
	}
	return nil
}

func measureList(ctx context.Context, host string, prefixes int) (got listCost, err error) {
	l, err := lab.New(lab.Options{Cards: lab.NoCards, Hosts: lab.Standard("client", host, "s1")})
	if err != nil {
		return got, err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	proxy, client, list := l.Host(host), l.Host("client"), l.Dir+"/denied"
	_, err = rig.StartTestServer(ctx, l.Host("s1"), echoPort)
	if err = errors.Join(err, writeList(list, prefixes), reusePorts(client)); err != nil {
		return got, err
	}
	began := time.Now()
	process, err := startWithList(ctx, proxy, list)
	if err != nil {
		return got, err
	}
	startErr := awaitEcho(ctx, client, proxy.Addr4())
	got.start = milliseconds(time.Since(began))
	time.Sleep(3 * time.Second) // the start has ended

	began = time.Now()
	addressErr := errors.Join(proxy.IP("address add %v dev eth0", lab.VIP4), awaitEcho(ctx, client, lab.VIP4))
	got.newAddress = milliseconds(time.Since(began))
	var peakErr error
	got.peak, peakErr = peakMemory(process.PID)
	got.listed, got.open, err = timeConnections(ctx, client, proxy.Addr4())
	return got, errors.Join(startErr, addressErr, peakErr, err)
}

// writeList writes random addresses outside the lab's networks, of which a tenth are IPv6 networks.
func writeList(path string, prefixes int) error {
	var text []byte
	for i := range prefixes {
		if i%10 == 9 {
			text = fmt.Appendf(text, "2001:%x:%x::/48\n", rand.N(1<<16), rand.N(1<<16))
		} else {
			text = fmt.Appendf(text, "%d.%d.%d.%d\n", 11+rand.N(100), rand.N(256), rand.N(256), rand.N(256))
		}
	}
	return os.WriteFile(path, text, 0o644)
}

func startWithList(ctx context.Context, proxy *lab.Host, list string) (*lab.Process, error) {
	if proxy.Name == "haproxy" {
		const section = "listen p%d\n  bind :%[1]d\n  server s1 %v:%d\n"
		server := proxy.Lab.Host("s1").Addr4()
		sections := fmt.Sprintf(section, openPort, server, echoPort) + fmt.Sprintf(section, listedPort, server, echoPort) +
			fmt.Sprintf("  tcp-request connection reject if { src -f %s }\n", list)
		return rig.StartHAProxySections(ctx, proxy, sections, listedPort)
	}
	servers := []string{fmt.Sprint("s1:", echoPort)}
	scene := rig.Scene{Lab: proxy.Lab}
	err := scene.Launch(rig.Config{AtHost: true, Services: []rig.Service{
		{Name: "open", Ports: fmt.Sprint(openPort), Servers: servers, Extra: "legs: 1"},
		{Name: "listed", Ports: fmt.Sprint(listedPort), Servers: servers, Extra: "legs: 1\nmaxrate_per_client: 1000000/s\ndeny: [" + list + "]"},
	}})
	if err != nil {
		return nil, err
	}
	return scene.Gateway.Process, nil
}

// echoOnce opens a connection, and waits for one response.
func echoOnce(ctx context.Context, client *lab.Host, to netip.AddrPort) error {
	c, err := rig.Dial(ctx, client, to)
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Ask("say hello", "hello")
}

// awaitEcho waits until the service with the list serves a client. It does not wait for a SYN's retransmission.
func awaitEcho(ctx context.Context, client *lab.Host, at netip.Addr) (err error) {
	for began := time.Now(); time.Since(began) < listLimit; time.Sleep(2 * time.Millisecond) {
		attempt, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
		err = echoOnce(attempt, client, netip.AddrPortFrom(at, listedPort))
		cancel()
		if err == nil {
			break
		}
	}
	return err
}

// timeConnections returns the median time of a connection to each service. They take turns, so that noise affects both alike.
func timeConnections(ctx context.Context, client *lab.Host, at netip.Addr) (listed, open float64, err error) {
	times := map[uint16][]float64{}
	for range 3000 {
		ports := []uint16{listedPort, openPort}
		for _, i := range rand.Perm(len(ports)) {
			began := time.Now()
			if err := echoOnce(ctx, client, netip.AddrPortFrom(at, ports[i])); err != nil {
				return 0, 0, err
			}
			times[ports[i]] = append(times[ports[i]], microseconds(time.Since(began)))
		}
	}
	return median(times[listedPort]), median(times[openPort]), nil
}

var peakLine = regexp.MustCompile(`VmHWM:\s*(\d+) kB`)

// peakMemory returns the largest resident size that a process has had, in MiB.
func peakMemory(pid int) (float64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	match := peakLine.FindSubmatch(text)
	if match == nil {
		return 0, fmt.Errorf("process %d has no peak of memory: %w", pid, err)
	}
	kib, err := strconv.ParseFloat(string(match[1]), 64)
	return kib / 1024, err
}
