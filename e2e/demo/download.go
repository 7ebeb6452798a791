package main

import (
	"compress/gzip"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"sttcp/e2e/harness/rig"
)

// download is a transfer of the large file that runs in the background, and checks every byte.
type download struct {
	received     atomic.Int64  // bytes
	underWay     chan struct{} // closed when a third of the file has arrived
	done         chan error    // delivers the result
	longestPause time.Duration // valid after done has delivered the result
}

// The paths of the large file. nginx compresses the second one as it sends it, in other chunks each time.
const plainPath, gzipPath = "/file", "/gzip/file"

func startDownload(c *rig.Conn, path string) *download {
	d := &download{underWay: make(chan struct{}), done: make(chan error, 1)}
	go func() { d.done <- d.run(c, path) }()
	return d
}

func (d *download) run(c *rig.Conn, path string) error {
	const part = 64 << 10
	response, err := c.Get(path, "Accept-Encoding: gzip")
	if err != nil {
		return err
	}
	body := io.Reader(response.Body)
	if path == gzipPath {
		if body, err = gzip.NewReader(body); err != nil {
			return fmt.Errorf("decompress the response: %w", err)
		}
	}
	check, last := file.Checker(), time.Now()
	for check.Bytes < file.Size {
		if _, err := io.CopyN(check, body, min(part, file.Size-check.Bytes)); err != nil {
			return fmt.Errorf("after %d of %d bytes: %w", check.Bytes, file.Size, err)
		}
		d.received.Store(check.Bytes)
		d.longestPause = max(d.longestPause, time.Since(last))
		last = time.Now()
		if check.Bytes/part == file.Size/part/3 {
			close(d.underWay)
		}
	}
	return nil
}

// waitUnderWay waits until a third of the file has arrived.
func (d *download) waitUnderWay() error {
	select {
	case <-d.underWay:
		return nil
	case err := <-d.done:
		return fmt.Errorf("download ended early: %w", err)
	}
}
