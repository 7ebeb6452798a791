package main

import (
	"context"
	"fmt"
	"slices"

	"sttcp/e2e/harness/lab"
)

// target says which client connects to which port, and through which proxy (way).
type target struct {
	way
	client *lab.Host
	port   int // of the servers
}

// figure is one row of the benchmark's table, such as the requests per second at 32 connections.
type figure struct {
	name     string
	client   string
	port     int
	measure  measurement
	distance *distance // instead of client: the figure gets a distant client of its own

	serverPath lab.Path // of both servers
}

func (f figure) isDistant() bool { return f.distance != nil }

// measureOn measures the figure once.
func (f figure) measureOn(ctx context.Context, w way, client *lab.Host) ([]float64, error) {
	values, err := f.measure(ctx, target{w, client, f.port})
	if err != nil {
		return nil, fmt.Errorf("measure %s, %s: %w", f.name, w.name, err)
	}
	return values, nil
}

// measurement runs once, and returns the figure's value, followed by the values of its further rows, if it measures them.
type measurement func(context.Context, target) ([]float64, error)

// rateDetails are the names of the further rows of a rate: the processor time for each request or MB, see cost.
var rateDetails = []string{"us of the proxy's processes", "us of all programs", "us of the machine"}

var shortConnections = []string{"-c16", "-H", "Connection: close"}

var figures = []figure{
	{name: "p50 at 1 connection, us", client: "client", port: webPort, measure: latency},
	{name: "requests/s at 1 connection", client: "client", port: webPort, measure: requestRate("-c1")},
	{name: "requests/s at 32 connections", client: "client", port: webPort, measure: requestRate("-c32")},
	{name: "new connections/s", client: "client", port: webPort, measure: requestRate(shortConnections...)},
	{name: "no length: requests/s at 1", client: "client", port: webPort, measure: requestRateOf(unsizedPath, "-c1")},
	{name: "download, Gbit/s", client: "client", port: webPort, measure: transfer(download)},
	{name: "upload, Gbit/s", client: "client", port: uploadPort, measure: transfer(upload)},
	{name: "1 ms: p50 at 1, us", client: farClient.Name, port: webPort, measure: latency},
	{name: "1 ms: requests/s at 32", client: farClient.Name, port: webPort, measure: requestRate("-c32")},
	{name: "1 ms: new connections/s", client: farClient.Name, port: webPort, measure: requestRate(shortConnections...)},
	{name: "1 ms: download, Gbit/s", client: farClient.Name, port: webPort, measure: transfer(download)},
	{name: "HTTPS requests/s at 1", client: "client", port: httpsPort, measure: requestRate("-c1")},
	{name: "HTTPS requests/s at 32", client: "client", port: httpsPort, measure: requestRate("-c32")},
	{name: "HTTPS new connections/s", client: "client", port: httpsPort, measure: requestRate(shortConnections...)},
	{name: "HTTPS download, Gbit/s", client: "client", port: httpsPort, measure: transfer(download)},
}

// cell names a result. Row 0 is the figure itself, and the others are its details.
type cell struct {
	way, figure string
	row         int
}

// results has a value for each run.
type results map[cell][]float64

// add records the values of one run.
func (got results) add(w way, f figure, values []float64) {
	for row, value := range values {
		at := cell{w.name, f.name, row}
		got[at] = append(got[at], value)
	}
}

// compare measures all figures, and prints the medians with their ratios to HAProxy's. Without HAProxy, the first way takes
// its place. The distant figures come last, because they change the hosts' congestion control.
func compare(ctx context.Context, l *lab.Lab, runs int, details []string) error {
	got := results{}
	if err := got.measureNear(ctx, l, runs); err != nil {
		return err
	}
	base := showHeader()
	for _, f := range figures {
		if f.isDistant() {
			if err := got.measureDistant(ctx, l, f, runs); err != nil {
				return err
			}
		}
		got.showFigure(f, base, details)
	}
	return nil
}

// showHeader prints the names of the ways, and returns the way to which the ratios refer.
func showHeader() (base way) {
	base = ways[max(0, slices.IndexFunc(ways, func(w way) bool { return w.name == haproxyWay.name }))]
	showName("medians (over " + base.name + ")")
	for _, w := range ways {
		fmt.Printf("%23s", w.name)
	}
	fmt.Println()
	return base
}

// showFigure prints a figure's row, and those of its details.
func (got results) showFigure(f figure, base way, details []string) {
	got.showRow(f.name, cell{base.name, f.name, 0})
	for i, name := range details {
		got.showRow("  "+name, cell{base.name, f.name, 1 + i})
	}
}

// measureNear measures the figures without a distance.
func (got results) measureNear(ctx context.Context, l *lab.Lab, runs int) error {
	near := slices.DeleteFunc(slices.Clone(figures), figure.isDistant)
	for _, f := range slices.Repeat(near, runs) {
		if err := got.measureInTurn(ctx, ways, f, l.Host(f.client)); err != nil {
			return err
		}
	}
	return nil
}

// measureInTurn measures a figure on one way after the other, so that other load on the machine affects all ways equally.
func (got results) measureInTurn(ctx context.Context, turns []way, f figure, client *lab.Host) error {
	for _, w := range turns {
		values, err := f.measureOn(ctx, w, client)
		if err != nil {
			return err
		}
		got.add(w, f, values)
	}
	return nil
}

// showName prints the first column of a row.
func showName(name string) {
	width := 30
	for _, f := range figures {
		width = max(width, len(f.name))
	}
	fmt.Printf("%-*s", width, name)
}

// showRow prints the row of a cell, if it was measured.
func (got results) showRow(name string, base cell) {
	valuesOf := func(w way) []float64 { return got[cell{w.name, base.figure, base.row}] }
	if !slices.ContainsFunc(ways, func(w way) bool { return valuesOf(w) != nil }) {
		return
	}
	showName(name)
	for _, w := range ways {
		switch values := valuesOf(w); {
		case values == nil:
			fmt.Printf("%16s%7s", "-", "")
		case got[base] == nil:
			fmt.Printf("%16.5g%7s", median(values), "")
		default:
			fmt.Printf("%16.5g (%.2f)", median(values), median(values)/median(got[base]))
		}
	}
	fmt.Println()
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
