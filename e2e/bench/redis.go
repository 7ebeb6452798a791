package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

const redisPort = 6379

const statefulRedis = "protocol: redis\nstateful: true"

// redisWays and redisFigures make a table of their own, which shows the cost of serialize.
var redisWays = []way{
	{name: "stateful", host: "g1", addr: lab.VIP4, offset: 10000, keys: statefulRedis},
	{name: "serialized", host: "g1", addr: lab.VIP4, offset: 11000, keys: statefulRedis + "\nserialize: true"},
}

var redisFigures = []figure{
	redisFigure("Redis: SET/s at 1 client", 1, 3, 30_000),
	redisFigure("Redis: SET/s at 8 clients", 8, 3, 50_000),
	redisFigure("Redis, 100 kB: SET/s at 1", 1, 100_000, 3000),
	redisFigure("Redis, 100 kB: SET/s at 8", 8, 100_000, 3000),
}

var redisRate = regexp.MustCompile(`"SET","([\d.]+)"`)

// redisFigure returns the rate of SET with values of a size in bytes. The response to SET does not depend on the order of the
// requests, so the backup stays without serialize too.
func redisFigure(name string, clients, size, requests int) figure {
	measure := func(ctx context.Context, to target) ([]float64, error) {
		out, err := to.client.Run(ctx, "redis-benchmark", "-h", to.addr.String(), "-p", fmt.Sprint(to.at(to.port).Port()),
			"-t", "set", "-c", fmt.Sprint(clients), "-d", fmt.Sprint(size), "-n", fmt.Sprint(requests), "--csv")
		if err != nil {
			return nil, err
		}
		m := redisRate.FindStringSubmatch(out)
		if m == nil {
			return nil, fmt.Errorf("find the rate of redis-benchmark in %q", out)
		}
		rate, err := strconv.ParseFloat(m[1], 64)
		return []float64{rate}, err
	}
	return figure{name: name, client: "client", port: redisPort, measure: measure}
}

// compareRedis builds a lab with two Redis servers, and measures the ways in it.
func compareRedis(ctx context.Context, runs int, other string) (err error) {
	l, err := lab.New(lab.Options{Cards: lab.NoCards, Hosts: lab.Standard("client", "g1", "g2", "s1", "s2")})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	for _, name := range []string{"s1", "s2"} {
		if _, err := rig.StartRedisWith(ctx, l.Host(name)); err != nil {
			return err
		}
	}
	scene := rig.Scene{Lab: l}
	if err := scene.Start(ctx, gatewayConfig()); err != nil {
		return err
	}
	if err := startPrev(ctx, l, other); err != nil {
		return err
	}
	if err := compare(ctx, l, runs, rateDetails); err != nil {
		return err
	}
	st, err := scene.Gateway.Admin.Status(ctx)
	if err != nil {
		return err
	}
	for _, s := range st.Servers {
		if s.State != "up" {
			return fmt.Errorf("the rates of Redis are not those of two servers: %s is %s", s.Name, s.State)
		}
	}
	return nil
}
