package e2e

import (
	"context"
	"fmt"
	"io"
	"time"

	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
	"sttcp/e2e/rig/content"
)

const (
	streamSize = 6 << 20  // bytes
	grain      = 64 << 10 // unit of progress in bytes
)

var streamTime = 2500 * time.Millisecond * slow

// pacedDownload receives a stream that is sent at a constant rate.
func pacedDownload(c *rig.Conn, p *rig.Progress) error {
	want := content.Content{Size: streamSize}
	if err := c.Send("send %d %v %d", want.Size, streamTime, want.Seed); err != nil {
		return err
	}
	return readChecked(c.Reader, p, want)
}

// downloads receives such streams until the client may end.
func downloads(c *rig.Conn, p *rig.Progress) error {
	for ending := p.Ending(0); !ending.Over(); {
		if err := pacedDownload(c, p); err != nil {
			return err
		}
	}
	return nil
}

// readChecked reads a stream and checks each byte.
func readChecked(r io.Reader, p *rig.Progress, want content.Content) error {
	for check := want.Checker(); check.Bytes < want.Size; {
		n, err := io.CopyN(check, r, min(grain, want.Size-check.Bytes))
		p.Add(n)
		if err != nil {
			return fmt.Errorf("download: after %d bytes: %w", check.Bytes, err)
		}
	}
	return nil
}

func wantLine(c *rig.Conn, want string) error {
	got, err := c.ReadLine()
	if err == nil && got != want {
		err = fmt.Errorf("the server answers %q, want %q", got, want)
	}
	return err
}

// questions sends requests until the client may end.
func questions(c *rig.Conn, p *rig.Progress) error {
	pace := time.NewTicker(2 * time.Millisecond)
	defer pace.Stop()
	for ending := p.Ending(10); !ending.Over(); <-pace.C {
		word := fmt.Sprintf("question-%d", p.Value())
		if err := c.Ask("say "+word, word); err != nil {
			return err
		}
		p.Add(1)
	}
	return nil
}

// upload is a load that sends a stream at a constant rate.
type upload struct{}

func (upload) serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartTestServer(ctx, h, 9000)
}

func (upload) port() int                  { return 9000 }
func (upload) extra() string              { return "" }
func (upload) strike(share float64) int64 { return int64((0.1 + 0.4*share) * streamSize) }
func (upload) check(*world, string) error { return nil }

// talk sends a stream at a constant rate and checks the hash that the server returns.
func (upload) talk(c *rig.Conn, p *rig.Progress) error {
	what := content.Content{Seed: 1, Size: streamSize}
	if err := c.Send("recv %d", what.Size); err != nil {
		return err
	}
	const steps = 250
	pace := time.NewTicker(streamTime / steps)
	defer pace.Stop()
	for in := what.Reader(); p.Value() < what.Size; <-pace.C {
		n, err := io.CopyN(c, in, min(what.Size/steps, what.Size-p.Value()))
		p.Add(n)
		if err != nil {
			return fmt.Errorf("upload: after %d bytes: %w", p.Value(), err)
		}
	}
	return wantLine(c, what.SHA256())
}
