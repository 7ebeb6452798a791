package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

const (
	unevenRoundTrip = 20 * time.Millisecond // of the client
	// unevenDownloads is the number of downloads in one measurement. A download's time depends much on when its first gap comes.
	unevenDownloads = 12
)

// photo is the file that a distant client downloads from servers with uneven cables.
var photo = content.Content{Seed: 5, Size: 5e6}

// unevenCables are the flaws of the cables between the servers and their switch.
var unevenCables = []struct {
	name string
	path lab.Path
}{
	{"servers 1 % late", lab.Path{Reordering: 1, ReorderedBy: 500 * time.Microsecond}},
	{"servers 0.1 % lost", lab.Path{Loss: 0.1}},
}

// unevenFigures returns a distant client's download for each flaw of the servers' cables, and each congestion control. The client has
// no bottleneck, which would hide that a server slows down.
func unevenFigures() (all []figure) {
	for _, cables := range unevenCables {
		for _, algorithm := range congestionControls {
			all = append(all, figure{
				name: fmt.Sprintf("%s, %s: 5 MB, ms", cables.name, strings.ToUpper(algorithm)),
				port: webPort, measure: photoTime, serverPath: cables.path,
				distance: &distance{path: lab.Path{Delay: unevenRoundTrip / 2}, congestionControl: algorithm},
			})
		}
	}
	return all
}

// setServerPath gives both servers a path, on which each frame is a single segment.
func setServerPath(l *lab.Lab, path lab.Path) (err error) {
	if path == (lab.Path{}) {
		return nil
	}
	for _, name := range []string{"s1", "s2"} {
		err = errors.Join(err, l.Host(name).IP("link set eth0 gso_max_segs 1"), l.Host(name).SetPath(path))
	}
	return err
}

// photoTime measures the mean time of a download on a new connection, in milliseconds.
func photoTime(ctx context.Context, to target) ([]float64, error) {
	begin := time.Now()
	for range unevenDownloads {
		c, err := rig.Dial(ctx, to.client, to.at(to.port))
		if err != nil {
			return nil, err
		}
		if err := errors.Join(downloadFile(c, "/photo", photo.Size), c.Close()); err != nil {
			return nil, err
		}
	}
	return []float64{float64(time.Since(begin).Milliseconds()) / unevenDownloads}, nil
}
