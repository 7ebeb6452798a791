package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
)

// This file has the rows and the columns of the table of costs, and builds their labs.

// costWays are the columns. A gateway's service has the keys of its way, and those of the workload.
var costWays = []way{
	dnatWay, haproxyWay, haproxyHTTPWay,
	{name: "one leg", host: pair[0].Name, addr: lab.VIP4, offset: 10000, keys: "legs: 1"},
	{name: "two legs", host: pair[0].Name, addr: lab.VIP4, offset: 11000, keys: "legs: 2"},
}

// workload is a kind of service with its rows. Each workload has a lab of its own, because the health checks and heartbeats for the
// others would count as its cost.
type workload struct {
	port        int // of the service
	serve       func(context.Context, *lab.Host) error
	keys        string // of the gateway's services, besides those for TLS and SSH
	isHTTP      bool   // HAProxy can serve it in httpMode too
	isClustered bool   // the gateway has a standby, which runs on the other processor
	rows        []costRow
}

// costRow is the cost of one unit of a load. Microseconds for a megabyte are milliseconds for a gigabyte.
type costRow struct {
	name string
	load load
}

const costPrefix = "own processor: "

// The gateway terminates SSH and FTP, whereas HAProxy and DNAT only pass them through. DNAT passes TLS through too.
var workloads = []workload{
	{port: webPort, serve: startWebServer, keys: "protocol: http", isHTTP: true, rows: []costRow{
		{"a request, us", requests(smallPath, 1, loadTime, "-c32")},
		// The longer time keeps the share of the handshakes small. Some SYNs overflow the listeners' queues, and are repeated.
		{"a request with 2,000 clients, us", requests(smallPath, 1, 3*loadTime, "-c2000", "--timeout=10s")},
		{"a new connection, us", requests(smallPath, 1, loadTime, "-c32", "-HConnection: close")},
		{"a gigabyte, ms", requests(bulkPath, megabytes(bulk), loadTime, "-c2")},
	}},
	{port: uploadPort, serve: startWebServer, keys: "protocol: http" + uploadCheck, isHTTP: true, rows: []costRow{
		{"an upload of a gigabyte, ms", repeated(1, megabytes(large), uploadLarge)},
	}},
	{port: httpsPort, serve: startWebServer, keys: "protocol: http", isHTTP: true, rows: []costRow{
		{"an HTTPS request, us", requests(smallPath, 1, loadTime, "-c32")},
		{"a TLS handshake, us", repeated(8, 1, shakeHands)},
	}},
	{port: hl7Port, serve: startHL7Server, keys: "protocol: hl7", rows: []costRow{
		{"a masked reply, us", hl7Messages(32)},
	}},
	{port: hl7Port, serve: startHL7Server, keys: "protocol: hl7", isClustered: true, rows: []costRow{
		{"a masked reply in a cluster, us", hl7Messages(32)},
	}},
	{port: sshPort, serve: startSFTPServer, rows: []costRow{
		{"a gigabyte by SFTP, ms", repeated(1, megabytes(archive), downloadBySFTP)},
	}},
	{port: ftpPort, serve: startFTPServer, keys: "protocol: ftp", rows: []costRow{
		{"a gigabyte by FTP, ms", repeated(1, megabytes(archive), downloadByFTP)},
	}},
}

// selectWorkloads returns the workloads with those rows whose names match.
func selectWorkloads(rows *regexp.Regexp) (selected []workload) {
	for _, w := range workloads {
		w.rows = slices.DeleteFunc(slices.Clone(w.rows), func(row costRow) bool { return !rows.MatchString(costPrefix + row.name) })
		if len(w.rows) > 0 {
			selected = append(selected, w)
		}
	}
	return selected
}

func (w workload) figures() (all []figure) {
	for _, row := range w.rows {
		all = append(all, figure{name: costPrefix + row.name, port: w.port, measure: ownCost(row.load)})
	}
	return all
}

// compareCosts prints the table of costs. If other names another build, it gets a column beside each column of the gateway.
func compareCosts(ctx context.Context, runs int, columns []way, selected []workload, other string) error {
	if err := raiseFileLimit(); err != nil {
		return fmt.Errorf("allow a socket for each client: %w", err)
	}
	ways, figures = nil, nil
	for _, w := range columns {
		ways = append(ways, w)
		if w.keys != "" && other != "" {
			ways = append(ways, way{name: w.name + " before", host: prevPair[0].Name, addr: lab.IPv4(lab.LAN, 101), offset: w.offset, keys: w.keys})
		}
	}
	for _, w := range selected {
		figures = append(figures, w.figures()...)
	}
	base := showHeader()
	for _, w := range selected {
		got := results{}
		if err := onProxyProcessor(func() error { return w.measure(ctx, got, runs, other) }); err != nil {
			return err
		}
		for _, f := range w.figures() {
			got.showFigure(f, base, costDetails)
		}
	}
	return nil
}

// raiseFileLimit lets the programs in the lab open as many files as this process. Without the call, Go gives them the original limit.
func raiseFileLimit() error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return err
	}
	limit.Cur = limit.Max
	return unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
}

// measure builds the workload's lab, and measures its rows.
func (w workload) measure(ctx context.Context, got results, runs int, other string) (err error) {
	hosts := slices.Concat(lab.Standard("client", "haproxy", "g3", "s1", "s2"), []lab.Spec{httpProxy}, pair[:], prevPair[:])
	l, err := lab.New(lab.Options{Cards: lab.NoCards, Hosts: hosts})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	ctx, cancel := context.WithCancel(ctx) // ends the servers that run in this process
	defer cancel()
	turns := slices.DeleteFunc(slices.Clone(ways), func(way way) bool { return way.host == httpProxy.Name && !w.isHTTP })
	if err := w.startOthers(ctx, l); err != nil {
		return err
	}
	current, err := w.startGateway(ctx, l, turns, pair, "")
	if err != nil {
		return err
	}
	former, err := w.startGateway(ctx, l, turns, prevPair, other)
	if err != nil {
		return err
	}
	if err := separateProcessors(l, turns); err != nil {
		return fmt.Errorf("separate the processors: %w", err)
	}
	for _, f := range slices.Repeat(w.figures(), runs) {
		if err := got.measureInTurn(ctx, turns, f, l.Host("client")); err != nil {
			return err
		}
	}
	return errors.Join(checkFullWork(current), checkFullWork(former))
}

// startOthers starts everything but the gateways.
func (w workload) startOthers(ctx context.Context, l *lab.Lab) (err error) {
	if sshKeys, err = rig.NewSSHKeys(l.Dir); err != nil {
		return err
	}
	if err := errors.Join(writeSite(l), reusePorts(l.Host("client"))); err != nil {
		return err
	}
	s1 := l.Host("s1")
	if err := errors.Join(w.serve(ctx, s1), w.serve(ctx, l.Host("s2"))); err != nil {
		return err
	}
	switch w.port {
	case httpsPort:
		return startPeers(ctx, l, w.port, site.HAProxy(s1))
	case ftpPort:
		const passive = "listen passive\n  bind :%d-%d\n  server s1 %v no-check\n"
		data := fmt.Sprintf(passive, firstPassivePort, lastPassivePort, s1.Addr4())
		return startPeers(ctx, l, w.port, rig.HAProxySection(w.port, s1), data)
	}
	return startPeers(ctx, l, w.port, rig.HAProxySection(w.port, s1))
}

// startGateway starts a program for those turns whose host is the first of hosts, and gives them the active gateway as their host.
// It returns nil if there is no such turn.
func (w workload) startGateway(ctx context.Context, l *lab.Lab, turns []way, hosts [2]lab.Spec, program string) (*rig.Gateway, error) {
	config, nodes := rig.Config{Program: program}, []string{hosts[0].Name}
	if w.isClustered {
		nodes = append(nodes, hosts[1].Name)
		config.Voters = nodes
	}
	var own []*way
	for i, turn := range turns {
		if turn.host == hosts[0].Name {
			own = append(own, &turns[i])
			config.VIP, config.Services = turn.addr, append(config.Services, w.service(turn))
		}
	}
	if own == nil {
		return nil, nil
	}
	scene := rig.Scene{Lab: l}
	if err := scene.Start(ctx, config, nodes...); err != nil {
		return nil, err
	}
	for _, turn := range own {
		turn.host = scene.Gateway.Host.Name
	}
	return scene.Gateway, nil
}

func (w workload) service(through way) rig.Service {
	keys := through.keys + "\n" + w.keys
	switch w.port {
	case httpsPort:
		return through.service(w.port, webPort, keys+"\n"+site.Termination())
	case sshPort:
		keys += "\n" + sshKeys.Key()
	}
	return through.service(w.port, w.port, keys)
}

// lostLeg matches the log's line for a connection that has lost a server.
var lostLeg = regexp.MustCompile(`(?m)^.*connection ended.* lost=.*$`)

// checkFullWork returns an error if a gateway has continued a connection without one of its servers, which would cost less.
func checkFullWork(g *rig.Gateway) error {
	if g == nil {
		return nil
	}
	if line := lostLeg.FindString(g.Log()); line != "" {
		return fmt.Errorf("the costs are too low, because %s has dropped a server: %s", g.Host.Name, line)
	}
	return nil
}
