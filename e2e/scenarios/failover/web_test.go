package failover

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"path/filepath"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
)

// masks match the parts of responses that differ between two web servers: the time and their names.
const masks = `compare: {mask: ['(?m)^Date: [^\r\n]*', '(?m)^X-Server: [^\r\n]*']}`

// keepAlive sends many small requests to nginx on one connection. Each response contains the number of the
// request as the client and the server count it, so a lost or repeated request is noticed. It also contains
// the client's address.
type keepAlive struct {
	sees   func(*rig.Conn) netip.Addr
	server string // server of the last response
}

func (k *keepAlive) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartNginx(ctx, h, "/nonexistent", fmt.Sprintf(
		`location /n { add_header X-Server %s; return 200 "$arg_i $connection_requests $remote_addr\n"; }`, h.Name))
}

func (k *keepAlive) Port() int { return 80 }

func (k *keepAlive) Extra() string { return masks }

// Strike returns the number of requests before the fault: 100 to 500.
func (k *keepAlive) Strike(share float64) int64 { return 100 + int64(share*400) }

func (k *keepAlive) Talk(c *rig.Conn, p *rig.Progress) error {
	pace := time.NewTicker(time.Millisecond)
	defer pace.Stop()
	ending := p.Ending(200)
	for i := 1; !ending.Over(); i++ {
		r, err := c.Get(fmt.Sprintf("/n?i=%d", i))
		if err != nil {
			return fmt.Errorf("request %d: %w", i, err)
		}
		body, err := io.ReadAll(r.Body)
		if want := fmt.Sprintf("%d %d %v\n", i, i, k.sees(c)); err != nil || string(body) != want {
			return fmt.Errorf("request %d: %s %q (%v), want %q", i, r.Status, body, err, want)
		}
		k.server = r.Header.Get("X-Server")
		p.Add(1)
		<-pace.C
	}
	return nil
}

// Check checks that the last responses came from the remaining server.
func (k *keepAlive) Check(_ *world.World, survivor string) error {
	if k.server != survivor {
		return fmt.Errorf("the last response came from %q, not from %s", k.server, survivor)
	}
	return nil
}

// download gets a file from nginx at a limited rate, which takes at least 2 s.
type download struct {
	size int64
	rate string // bytes per second, in nginx' format
}

func (d *download) content() content.Content { return content.Content{Seed: 3, Size: d.size} }

func (d *download) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	// Both servers have the same file, because the response contains its modification time.
	file := filepath.Join(h.Lab.Dir, "site", "file")
	if h.Name == "s1" {
		if err := d.content().WriteFile(file); err != nil {
			return nil, err
		}
	}
	return rig.StartNginx(ctx, h, filepath.Dir(file), fmt.Sprintf("limit_rate %s; add_header X-Server %s;", d.rate, h.Name))
}

func (d *download) Port() int { return 80 }

func (d *download) Extra() string { return masks }

// Strike returns the number of bytes before the fault, in the first half of the file.
func (d *download) Strike(share float64) int64 { return int64((0.1 + 0.4*share) * float64(d.size)) }

func (d *download) Talk(c *rig.Conn, p *rig.Progress) error {
	r, err := c.Get("/file")
	if err != nil {
		return err
	}
	return world.ReadChecked(r.Body, p, d.content())
}

func (d *download) Check(*world.World, string) error { return nil }
