package failover

import (
	"context"
	"fmt"
	"io"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
)

// upload is a load that sends a stream at a constant rate.
type upload struct{}

func (upload) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartTestServer(ctx, h, 9000)
}

func (upload) Port() int { return 9000 }

func (upload) Extra() string { return "" }

func (upload) Strike(share float64) int64 { return int64((0.1 + 0.4*share) * world.StreamSize) }

func (upload) Check(*world.World, string) error { return nil }

// Talk sends a stream at a constant rate and checks the hash that the server returns.
func (upload) Talk(c *rig.Conn, p *rig.Progress) error {
	what := content.Content{Seed: 1, Size: world.StreamSize}
	if err := c.Send("recv %d", what.Size); err != nil {
		return err
	}
	const steps = 250
	pace := time.NewTicker(world.StreamTime / steps)
	defer pace.Stop()
	for in := what.Reader(); p.Value() < what.Size; <-pace.C {
		n, err := io.CopyN(c, in, min(what.Size/steps, what.Size-p.Value()))
		p.Add(n)
		if err != nil {
			return fmt.Errorf("upload: after %d bytes: %w", p.Value(), err)
		}
	}
	return world.WantLine(c, what.SHA256())
}
