package main

import (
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

func startDownload(c *rig.Conn) *download {
	d := &download{underWay: make(chan struct{}), done: make(chan error, 1)}
	go func() { d.done <- d.run(c) }()
	return d
}

func (d *download) run(c *rig.Conn) error {
	const part = 64 << 10
	response, err := c.Get("/file")
	if err != nil {
		return err
	}
	check, last := file.Checker(), time.Now()
	for check.Bytes < file.Size {
		if _, err := io.CopyN(check, response.Body, min(part, file.Size-check.Bytes)); err != nil {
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
