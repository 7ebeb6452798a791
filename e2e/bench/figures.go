package main

import (
	"context"
	"fmt"
	"slices"

	"sttcp/e2e/lab"
)

// target is a port on a way, as a client reaches it.
type target struct {
	way
	client *lab.Host
	port   int // of the servers
}

// figure is a measurement.
type figure struct {
	name    string
	client  string
	port    int
	measure measurement
}

// measurement returns a figure's value, and then those of its details.
type measurement func(context.Context, target) ([]float64, error)

// details are the names of the further rows of a figure: the processor time for each request, see cost.
var details = []string{"us of the proxy's processes", "us of all programs", "us of the machine"}

var shortConnections = []string{"-c16", "-H", "Connection: close"}

var figures = []figure{
	{"p50 at 1 connection, us", "client", webPort, latency},
	{"requests/s at 1 connection", "client", webPort, requestRate("-c1")},
	{"requests/s at 32 connections", "client", webPort, requestRate("-c32")},
	{"new connections/s", "client", webPort, requestRate(shortConnections...)},
	{"no length: requests/s at 1", "client", webPort, requestRateOf(unsizedPath, "-c1")},
	{"download, Gbit/s", "client", webPort, transfer(download)},
	{"upload, Gbit/s", "client", uploadPort, transfer(upload)},
	{"1 ms: p50 at 1, us", farClient.Name, webPort, latency},
	{"1 ms: requests/s at 32", farClient.Name, webPort, requestRate("-c32")},
	{"1 ms: new connections/s", farClient.Name, webPort, requestRate(shortConnections...)},
	{"1 ms: download, Gbit/s", farClient.Name, webPort, transfer(download)},
	{"HTTPS requests/s at 1", "client", httpsPort, requestRate("-c1")},
	{"HTTPS requests/s at 32", "client", httpsPort, requestRate("-c32")},
	{"HTTPS new connections/s", "client", httpsPort, requestRate(shortConnections...)},
	{"HTTPS download, Gbit/s", "client", httpsPort, transfer(download)},
}

// cell names a result. Row 0 is the figure itself, and the others are its details.
type cell struct {
	way, figure string
	row         int
}

// results has a value for each run.
type results map[cell][]float64

// compare measures all figures. It takes the ways in turn, so that other load on the machine affects all of them equally.
func compare(ctx context.Context, l *lab.Lab, runs int) error {
	got := results{}
	for range runs {
		for _, f := range figures {
			for _, w := range ways {
				values, err := f.measure(ctx, target{w, l.Host(f.client), f.port})
				if err != nil {
					return fmt.Errorf("measure %s, %s: %w", f.name, w.name, err)
				}
				for row, value := range values {
					at := cell{w.name, f.name, row}
					got[at] = append(got[at], value)
				}
			}
		}
	}
	got.show()
	return nil
}

// show prints the medians, and their ratios to HAProxy's. Without HAProxy, the first way takes its place.
func (got results) show() {
	base := ways[max(0, slices.IndexFunc(ways, func(w way) bool { return w.name == "HAProxy" }))]
	fmt.Printf("%-30s", "medians (over "+base.name+")")
	for _, w := range ways {
		fmt.Printf("%23s", w.name)
	}
	for _, f := range figures {
		got.showRow(f.name, cell{base.name, f.name, 0})
		for i, name := range details {
			got.showRow("  "+name, cell{base.name, f.name, 1 + i})
		}
	}
	fmt.Println()
}

// showRow prints the row of a cell, if it was measured.
func (got results) showRow(name string, base cell) {
	if got[base] == nil {
		return
	}
	fmt.Printf("\n%-30s", name)
	for _, w := range ways {
		value := median(got[cell{w.name, base.figure, base.row}])
		fmt.Printf("%16.5g (%.2f)", value, value/median(got[base]))
	}
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
