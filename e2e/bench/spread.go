package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/proxy/dataplane/datapath/attach"
)

// This file measures how gateways that share an address divide the work. All gateways run on this machine, so adding gateways
// does not raise the throughput here. Instead, the benchmark derives the cluster's capacity from each gateway's CPU time per
// request. The load per gateway is the same for all cluster sizes, because a less busy daemon has smaller batches, and so a
// higher cost per request.

const (
	mostGateways = 4
	shards       = 12 // they divide evenly among any number of these
	// spreadTime is long, because the opening and closing of wrk's connections count towards the requests on them.
	spreadTime = 8 * time.Second
)

// spreadLoad is what wrk sends to the shared address.
type spreadLoad struct {
	name    string
	clients int      // for each gateway that serves
	args    []string // further ones of wrk
}

var spreadLoads = []spreadLoad{
	{"requests on open connections", 64, nil},
	{"short connections", 16, []string{"-H", "Connection: close"}},
}

// pacing is the script by which each client of wrk waits for 20 ms before a request.
const pacing = "function delay() return 20 end"

// work is a gateway's processor time, in microseconds.
type work struct{ plane, daemon float64 }

func (w work) total() float64            { return w.plane + w.daemon }
func (w work) plus(other work) work      { return work{w.plane + other.plane, w.daemon + other.daemon} }
func (w work) minus(other work) work     { return w.plus(other.times(-1)) }
func (w work) times(factor float64) work { return work{w.plane * factor, w.daemon * factor} }

// cluster is a lab whose gateways serve one address.
type cluster struct {
	rig.Scene
	name    string
	hosts   []lab.Spec
	config  rig.Config
	address netip.Addr
	serving []*rig.Gateway      // without a standby
	idle    []work              // of each gateway in a second without clients
	samples map[string][]sample // by the name of the load
}

// sample is the result of one run.
type sample struct {
	rate float64 // requests per second
	each []work  // of each gateway for one request to the cluster, without what it uses when idle
}

// mean returns the work of an average gateway.
func (s sample) mean() (mean work) {
	for _, w := range s.each {
		mean = mean.plus(w.times(1 / float64(len(s.each))))
	}
	return mean
}

// newClusters describes an ordinary virtual IP with a standby, and then a shared address on each number of gateways.
func newClusters(service rig.Service) []*cluster {
	pair := rig.Spread{Gateways: 2}
	ordinary := rig.Config{Voters: pair.Names(), Services: []rig.Service{service}}
	all := []*cluster{{name: "1+standby", hosts: pair.Hosts(), config: ordinary, address: lab.VIP4}}
	for size := 1; size <= mostGateways; size++ {
		spread := rig.Spread{Gateways: size, Shards: shards}
		all = append(all, &cluster{name: fmt.Sprint(size), hosts: spread.Hosts(), config: spread.Config(service), address: rig.Shared4})
	}
	return all
}

// compareClusters measures clusters of each size, whose service has these keys. It takes them in turn, as compare does.
func compareClusters(ctx context.Context, runs int, keys string) (err error) {
	statistics, err := ebpf.EnableStats(unix.BPF_STATS_RUN_TIME)
	if err != nil {
		return fmt.Errorf("count the time of eBPF programs: %w", err)
	}
	defer statistics.Close()
	clusters := newClusters(rig.Service{Name: "web", Ports: fmt.Sprint(webPort), Extra: keys})
	for _, c := range clusters {
		if c.Lab, err = lab.New(lab.Options{Cards: lab.NoCards, Hosts: c.hosts}); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, c.Lab.Close()) }()
		if err := c.start(ctx); err != nil {
			return fmt.Errorf("start cluster %s: %w", c.name, err)
		}
	}
	for _, load := range spreadLoads {
		for _, c := range slices.Repeat(clusters, runs) {
			if err := c.measure(ctx, load); err != nil {
				return fmt.Errorf("measure %s, cluster %s: %w", load.name, c.name, err)
			}
		}
		showClusters(load, clusters)
	}
	return nil
}

// start starts the servers and the gateways, and measures these without clients.
func (c *cluster) start(ctx context.Context) error {
	c.samples = map[string][]sample{}
	err := errors.Join(small.WriteFile(c.Lab.Dir+"/site/small"), c.Lab.Host("rc").Sysctl("net.ipv4.tcp_tw_reuse=1"),
		os.WriteFile(c.pacingFile(), []byte(pacing), 0o644))
	if err != nil {
		return err
	}
	for _, name := range []string{"s1", "s2"} {
		if _, err := rig.StartNginx(ctx, c.Lab.Host(name), c.Lab.Dir+"/site", ""); err != nil {
			return err
		}
	}
	if err := c.Start(ctx, c.config); err != nil {
		return err
	}
	c.serving = c.Gateways
	if c.config.Spread == nil {
		c.serving = []*rig.Gateway{c.Gateway}
	}
	if err := c.RouteShared(c.Gateways...); err != nil {
		return err
	}
	used, took, err := c.workDuring(func() error {
		time.Sleep(spreadTime)
		return nil
	})
	for _, w := range used {
		c.idle = append(c.idle, w.times(1/took.Seconds()))
	}
	return err
}

func (c *cluster) pacingFile() string { return c.Lab.Dir + "/pacing.lua" }

// measure adds a sample.
func (c *cluster) measure(ctx context.Context, load spreadLoad) error {
	const aftermath = 500 * time.Millisecond // the daemons still send and store records when the client has ended
	if err := c.WaitUp(ctx); err != nil {
		return err
	}
	args := append([]string{"-s", c.pacingFile(), fmt.Sprint("-c", load.clients*len(c.serving))}, load.args...)
	var r report
	used, took, err := c.workDuring(func() (err error) {
		r, err = wrk(ctx, target{way{addr: c.address}, c.Lab.Host("rc"), webPort}, smallPath, spreadTime, args...)
		time.Sleep(aftermath)
		return err
	})
	if err != nil {
		return err
	}
	s := sample{rate: r.rate}
	for i, w := range used {
		forClients := w.minus(c.idle[i].times(took.Seconds()))
		s.each = append(s.each, forClients.times(1/float64(r.requests)))
	}
	c.samples[load.name] = append(c.samples[load.name], s)
	return nil
}

// workDuring returns each gateway's work while a function runs.
func (c *cluster) workDuring(run func() error) (used []work, took time.Duration, err error) {
	began := time.Now()
	begin, err1 := c.readWork()
	err2 := run()
	end, err3 := c.readWork()
	if err := errors.Join(err1, err2, err3); err != nil {
		return nil, 0, err
	}
	for i := range end {
		used = append(used, end[i].minus(begin[i]))
	}
	return used, time.Since(began), nil
}

// readWork returns each gateway's work so far.
func (c *cluster) readWork() (all []work, err error) {
	for _, g := range c.serving {
		plane, err1 := planeTime(g.Host)
		daemon, err2 := g.Host.ProcessorTime()
		if err := errors.Join(err1, err2); err != nil {
			return nil, err
		}
		all = append(all, work{microseconds(plane), microseconds(daemon)})
	}
	return all, nil
}

// planeTime returns how long a host's data plane has run.
func planeTime(h *lab.Host) (time.Duration, error) {
	var plane ebpf.ProgramID
	err := h.Do(func() (err error) {
		plane, err = attach.ProgramID()
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("find the data plane of %s: %w", h.Name, err)
	}
	return runTime(plane)
}

func runTime(id ebpf.ProgramID) (time.Duration, error) {
	program, err := ebpf.NewProgramFromID(id)
	if err != nil {
		return 0, err
	}
	defer program.Close()
	stats, err := program.Stats()
	if err != nil {
		return 0, err
	}
	return stats.Runtime, nil
}

// medianOf returns the median of a value in the samples of a load.
func (c *cluster) medianOf(load spreadLoad, value func(sample) float64) float64 {
	var values []float64
	for _, s := range c.samples[load.name] {
		values = append(values, value(s))
	}
	return median(values)
}

// showClusters prints the medians for a load, with each cluster's capacity relative to a single gateway, with and without a
// standby.
func showClusters(load spreadLoad, clusters []*cluster) {
	total := func(s sample) float64 { return s.mean().total() }
	fmt.Printf("%s: us of a gateway for each one that the cluster gets\n", load.name)
	fmt.Println(" gateways  per second  data plane  daemon    both  over 1+standby  over 1  idle, % of a core  both, of each gateway")
	for _, c := range clusters {
		both := c.medianOf(load, total)
		fmt.Printf("%9s%12.0f%12.1f%8.1f%8.1f%16.2f%8.2f%19.1f ", c.name,
			c.medianOf(load, func(s sample) float64 { return s.rate }),
			c.medianOf(load, func(s sample) float64 { return s.mean().plane }),
			c.medianOf(load, func(s sample) float64 { return s.mean().daemon }),
			both, clusters[0].medianOf(load, total)/both, clusters[1].medianOf(load, total)/both,
			100*sample{each: c.idle}.mean().total()/microseconds(time.Second))
		for i := range c.serving {
			fmt.Printf(" %.1f", c.medianOf(load, func(s sample) float64 { return s.each[i].total() }))
		}
		fmt.Println()
	}
}
