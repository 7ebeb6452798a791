package stacks

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"time"

	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
)

// The sizes are small, because lwIP and 4.4BSD need a second or more for many of their retransmissions.
var (
	page  = content.Content{Seed: 1, Size: 1 << 10}
	block = content.Content{Seed: 2, Size: 16 << 10}
	// file is larger than all buffers between a server's stack and a client that does not read.
	file = content.Content{Seed: 3, Size: 640 << 10}
)

// fileTime is how long a server takes to send the file.
const fileTime = 2 * time.Second

// work is what a client does. Its first progress shows that it is ready for the fault.
type work = func(*rig.Conn, *rig.Progress) error

// request asks a server for content, and returns the stream that has the content.
type request func(*rig.Conn, content.Content) (io.Reader, error)

func fromNginx(c *rig.Conn, what content.Content) (io.Reader, error) {
	r, err := c.Get(pathOf(what))
	if err != nil {
		return nil, err
	}
	return r.Body, nil
}

func pathOf(what content.Content) string { return fmt.Sprint("/", what.Seed) }

func fromTestServer(c *rig.Conn, what content.Content) (io.Reader, error) {
	return c.Reader, c.Send("send %d %v %d", what.Size, fileTime*time.Duration(what.Size)/time.Duration(file.Size), what.Seed)
}

func (r request) fetch(c *rig.Conn, p *rig.Progress, what content.Content) error {
	stream, err := r(c, what)
	if err != nil {
		return err
	}
	return world.ReadChecked(stream, p, what)
}

// downloads meets the fault with data in flight.
func (r request) downloads(c *rig.Conn, p *rig.Progress) error {
	for ending := p.Ending(0); !ending.Over(); {
		if err := r.fetch(c, p, file); err != nil {
			return err
		}
	}
	return r.fetch(c, p, page)
}

// stalls does not read its download until the fault has happened, so its window closes.
func (r request) stalls(c *rig.Conn, p *rig.Progress) error {
	stream, err := r(c, file)
	if err != nil {
		return err
	}
	p.Think(fileTime * 3 / 4)
	p.Add(1)
	restUntilEnd(p)
	return world.ReadChecked(stream, p, file)
}

// runsOutOfMemory pauses a download with a buffer that is smaller than the window which the client has offered.
func runsOutOfMemory(c *rig.Conn, p *rig.Progress) error {
	const smallBuffer, usualBuffer, longerThanTimeout = 16 << 10, 128 << 10, 4 * time.Second
	if err := request(fromTestServer).fetch(c, p, file); err != nil { // so that the servers send whole windows at once
		return err
	}
	if err := errors.Join(c.SetReadBuffer(smallBuffer), c.Send("send %d 0s %d", file.Size, file.Seed)); err != nil {
		return err
	}
	p.Think(longerThanTimeout)
	return errors.Join(c.SetReadBuffer(usualBuffer), world.ReadChecked(c.Reader, p, file))
}

// idles meets the fault between two requests.
func (r request) idles(c *rig.Conn, p *rig.Progress) error {
	if err := r.fetch(c, p, page); err != nil {
		return err
	}
	restUntilEnd(p)
	return r.fetch(c, p, page)
}

func restUntilEnd(p *rig.Progress) {
	for ending := p.Ending(0); !ending.Over(); {
		p.Think(world.UsualPause)
	}
}

// echoes uploads blocks, which the server sends back.
func echoes(c *rig.Conn, p *rig.Progress) error {
	if err := c.Send("echo"); err != nil {
		return err
	}
	for next, ending := block, p.Ending(2); !ending.Over(); next.Seed++ {
		if _, err := io.Copy(c, next.Reader()); err != nil {
			return err
		}
		if err := world.ReadChecked(c.Reader, p, next); err != nil {
			return err
		}
		p.Think(world.UsualPause)
	}
	return nil
}

// writes changes the server's state. Each response shows that the server has executed each earlier write exactly once.
func writes(c *rig.Conn, p *rig.Progress) error {
	sum := crc32.NewIEEE()
	for n, ending := 1, p.Ending(2); !ending.Over(); n++ {
		fmt.Fprint(sum, n)
		if err := c.Ask(fmt.Sprint("count ", n), fmt.Sprint(n, sum.Sum32())); err != nil {
			return err
		}
		p.Add(1)
		p.Think(world.UsualPause)
	}
	return nil
}
