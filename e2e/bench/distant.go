package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

const (
	distantMbits = 20 // the bottleneck of each distant transfer
	distantTime  = 10 * time.Second
	// maxSideBySide is the number of distant transfers at a time that two cores can carry at their full rate.
	maxSideBySide = 12
)

// medium is a file that is too large to pass the bottleneck within distantTime.
var medium = content.Content{Seed: 4, Size: 32 << 20}

// pathWays are the ways that -paths measures by default.
var pathWays = regexp.MustCompile("^HAProxy$|protocol|leg")

var congestionControls = []string{"bbr", "cubic"}

// distance describes the network of a distant client.
type distance struct {
	path              lab.Path
	noTimestamps      bool
	congestionControl string // of all hosts
}

// The paths of distant clients, without their delay and bottleneck.
var (
	cleanPaths = []distance{{}}
	allPaths   = []distance{
		{}, {noTimestamps: true},
		{path: lab.Path{Loss: 1}}, {path: lab.Path{Loss: 1}, noTimestamps: true},
		{path: lab.Path{Reordering: 2}}, {path: lab.Path{Reordering: 2}, noTimestamps: true},
	}
)

func (d distance) String() string {
	name := fmt.Sprintf("%d ms, ", 2*d.path.Delay.Milliseconds())
	if d.path.Loss > 0 {
		name += "loss, "
	}
	if d.path.Reordering > 0 {
		name += "reordering, "
	}
	if d.noTimestamps {
		name += "no timestamps, "
	}
	return name + strings.ToUpper(d.congestionControl)
}

// distantFigures returns a download and an upload on each path, for each round-trip time and congestion control.
func distantFigures(paths []distance) (all []figure) {
	for _, roundTrip := range []time.Duration{40 * time.Millisecond, 100 * time.Millisecond} {
		for _, d := range paths {
			for _, algorithm := range congestionControls {
				far := d
				far.path.Delay = roundTrip / 2
				far.path.Mbits = distantMbits
				far.congestionControl = algorithm
				all = append(all,
					figure{name: far.String() + ": download, Mbit/s", port: webPort, measure: timed(downloaded), distance: &far},
					figure{name: far.String() + ": upload, Mbit/s", port: uploadPort, measure: timed(uploaded), distance: &far})
			}
		}
	}
	return all
}

// addClient adds a client at this distance, and gives all hosts the congestion control.
func (d distance) addClient(l *lab.Lab) (*lab.Host, error) {
	number := 110 + len(l.Hosts) // above the virtual IPs
	client, err := l.AddHost(lab.Spec{Name: fmt.Sprint("c", number), Number: number, Networks: []int{lab.LAN}})
	if err != nil {
		return nil, err
	}
	if d.noTimestamps {
		err = client.Sysctl("net.ipv4.tcp_timestamps=0")
	}
	for _, h := range l.Hosts {
		// With saved metrics, a connection would begin with what an earlier connection has learned about another path.
		err = errors.Join(err, h.SetCongestionControl(d.congestionControl), h.Sysctl("net.ipv4.tcp_no_metrics_save=1"))
	}
	for _, server := range []string{"s1", "s2"} {
		err = errors.Join(err, l.Host(server).IP("tcp_metrics flush"))
	}
	return client, errors.Join(err, client.SetPath(d.path))
}

// measureDistant measures a figure for a distant client. Transfers through a bottleneck use little CPU, so it measures all
// their ways, and several runs, in parallel.
func (got results) measureDistant(ctx context.Context, l *lab.Lab, f figure, runs int) error {
	client, err := f.distance.addClient(l)
	if err == nil && f.distance.path.Mbits == 0 {
		return got.measureInTurn(ctx, slices.Repeat(ways, runs), f, client)
	}
	atOnce := max(1, maxSideBySide/len(ways))
	for ; runs > 0 && err == nil; runs -= atOnce {
		var mu sync.Mutex
		var transfers sync.WaitGroup
		for _, w := range slices.Repeat(ways, min(runs, atOnce)) {
			transfers.Go(func() {
				values, failed := f.measureOn(ctx, w, client)
				mu.Lock()
				defer mu.Unlock()
				got.add(w, f, values)
				err = errors.Join(err, failed)
			})
		}
		transfers.Wait()
	}
	return err
}

// timed returns a measurement of a transfer that lasts for distantTime, in Mbit/s. The function move returns the number of
// bytes that have reached the receiver when the connection's deadline ends the transfer.
func timed(move func(*rig.Conn) (int64, error)) measurement {
	return func(ctx context.Context, to target) ([]float64, error) {
		c, err := rig.Dial(ctx, to.client, to.at(to.port))
		if err != nil {
			return nil, err
		}
		defer func() { _ = c.Close() }()
		// A reset at the end discards the queued data, which would disturb the next measurement.
		if err := errors.Join(c.SetLinger(0), c.SetDeadline(time.Now().Add(distantTime))); err != nil {
			return nil, err
		}
		n, err := move(c)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, errors.Join(errors.New("the transfer has ended early"), err)
		}
		return []float64{float64(n) * 8 / 1e6 / distantTime.Seconds()}, nil
	}
}

func downloaded(c *rig.Conn) (int64, error) {
	r, err := c.Get("/medium")
	if err != nil {
		return 0, err
	}
	return io.Copy(io.Discard, r.Body)
}

// uploaded counts the bytes that the receiver has acknowledged, because megabytes wait in the client's own socket.
func uploaded(c *rig.Conn) (int64, error) {
	ended := upload(c)
	socket, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	var info *unix.TCPInfo
	closed := socket.Control(func(fd uintptr) { info, err = unix.GetsockoptTCPInfo(int(fd), unix.SOL_TCP, unix.TCP_INFO) })
	if err := errors.Join(closed, err); err != nil {
		return 0, fmt.Errorf("read TCP_INFO: %w", err)
	}
	return int64(info.Bytes_acked), ended
}
