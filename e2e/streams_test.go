package e2e

import (
	"context"
	"fmt"
	"hash/crc32"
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
func pacedDownload(number uint64) func(*rig.Conn, *progress) error {
	return func(c *rig.Conn, p *progress) error {
		want := content.Content{Seed: number, Size: streamSize}
		if err := c.Send("send %d %v %d", want.Size, streamTime, want.Seed); err != nil {
			return err
		}
		return readChecked(c.Reader, p, want)
	}
}

// downloads receives such streams until the client may end.
func downloads(c *rig.Conn, p *progress) error {
	for ending := p.ending(0); !ending.over(); {
		if err := pacedDownload(0)(c, p); err != nil {
			return err
		}
	}
	return nil
}

// readChecked reads a stream and checks each byte.
func readChecked(r io.Reader, p *progress, want content.Content) error {
	for check := want.Checker(); check.Bytes < want.Size; {
		n, err := io.CopyN(check, r, min(grain, want.Size-check.Bytes))
		p.add(n)
		if err != nil {
			return fmt.Errorf("download: after %d bytes: %w", check.Bytes, err)
		}
	}
	return nil
}

// pacedUpload sends a stream at a constant rate and checks the hash that the server returns.
func pacedUpload(number uint64) func(*rig.Conn, *progress) error {
	return func(c *rig.Conn, p *progress) error {
		what := content.Content{Seed: number, Size: streamSize}
		if err := c.Send("recv %d", what.Size); err != nil {
			return err
		}
		const steps = 250
		pace := time.NewTicker(streamTime / steps)
		defer pace.Stop()
		for in := what.Reader(); p.value() < what.Size; <-pace.C {
			n, err := io.CopyN(c, in, min(what.Size/steps, what.Size-p.value()))
			p.add(n)
			if err != nil {
				return fmt.Errorf("upload: after %d bytes: %w", p.value(), err)
			}
		}
		return wantLine(c, what.SHA256())
	}
}

func wantLine(c *rig.Conn, want string) error {
	got, err := c.ReadLine()
	if err == nil && got != want {
		err = fmt.Errorf("the server answers %q, want %q", got, want)
	}
	return err
}

// countedRequests sends requests that are not idempotent: the server counts them. Each response contains the
// number and the checksum of all requests.
func countedRequests(number uint64) func(*rig.Conn, *progress) error {
	return func(c *rig.Conn, p *progress) error {
		pace := time.NewTicker(time.Millisecond)
		defer pace.Stop()
		sum, end := uint32(0), time.Now().Add(streamTime)
		for n := 1; time.Now().Before(end); n++ {
			word := fmt.Sprintf("request-%d-of-%d", n, number)
			sum = crc32.Update(sum, crc32.IEEETable, []byte(word))
			if err := c.Ask("count "+word, fmt.Sprint(n, " ", sum)); err != nil {
				return err
			}
			p.add(1)
			<-pace.C
		}
		return nil
	}
}

// questions sends requests until the client may end.
func questions(c *rig.Conn, p *progress) error {
	pace := time.NewTicker(2 * time.Millisecond)
	defer pace.Stop()
	for ending := p.ending(10); !ending.over(); <-pace.C {
		word := fmt.Sprintf("question-%d", p.value())
		if err := c.Ask("say "+word, word); err != nil {
			return err
		}
		p.add(1)
	}
	return nil
}

// upload is a load that sends a stream at a constant rate.
type upload struct{}

func (upload) serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartTestServer(ctx, h, 9000)
}

func (upload) port() int                           { return 9000 }
func (upload) extra() string                       { return "" }
func (upload) strike(share float64) int64          { return int64((0.1 + 0.4*share) * streamSize) }
func (upload) check(*world, string) error          { return nil }
func (upload) talk(c *rig.Conn, p *progress) error { return pacedUpload(1)(c, p) }
