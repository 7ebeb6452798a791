package networkcards

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
)

// service is one of the ways through the gateway.
type service struct {
	name      string
	port      int
	keys      string
	server    server
	hasTLS    bool
	isIPv6    bool
	survivors []beginTransfer // the transfers that continue if their primary is killed
}

var services = []service{
	{name: "one-leg", port: 81, keys: "legs: 1", server: testServer},
	{name: "http", port: 82, keys: "protocol: http", server: nginx, survivors: []beginTransfer{get}},
	{name: "two-legs", port: 83, keys: twoLegs, server: testServer, survivors: []beginTransfer{download, upload}},
	{name: "ipv6", port: 84, keys: twoLegs, server: testServer, isIPv6: true, survivors: []beginTransfer{download, upload}},
	{name: "tls", port: 85, keys: twoLegs, server: testServer, hasTLS: true, survivors: []beginTransfer{download, upload}},
}

// With these timeouts, an emulated processor does not make a server look slow or dead.
const (
	twoLegs = "legs: 2\nlag: {hold: 20s, limit: 20s}"
	health  = "health: {interval: 500ms, timeout: 10s, rise: 1}"
)

// server is a program that runs on both server hosts.
type server struct {
	port             int
	download, upload beginTransfer
}

var (
	testServer = server{world.EchoPort, download, upload}
	nginx      = server{80, get, put}
)

// startServers starts both programs on a host.
func startServers(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	if _, err := rig.StartTestServer(ctx, h, testServer.port); err != nil {
		return nil, err
	}
	web := world.WebDialog{IsNameless: true, Directives: "send_timeout 1h; client_body_timeout 1h;"}
	return web.Serve(ctx, h)
}

func (fi *fixture) config(list []service) (c rig.Config) {
	for _, v := range list {
		keys := v.keys + "\n" + health
		if v.hasTLS {
			keys += "\n" + fi.site.Termination()
		}
		servers := []string{fmt.Sprint("s1:", v.server.port), fmt.Sprint("s2:", v.server.port)}
		c.Services = append(c.Services, rig.Service{Name: v.name, Ports: fmt.Sprint(v.port), Servers: servers, IPv6: v.isIPv6, Extra: keys})
	}
	return c
}

func (fi *fixture) dial(v service) *rig.Conn {
	fi.Helper()
	if v.hasTLS {
		return fi.DialTLS(fi.site, world.VIP(v.isIPv6), v.port)
	}
	return fi.Dial(world.VIP(v.isIPv6), v.port)
}

// payload is the content of every transfer.
var payload = content.Content{Seed: 7, Size: 4 << 20}

// smallBuffers keep most of the payload in the server's program until the client reads. Otherwise the kernels would complete the
// download of a killed server.
var smallBuffers = []string{"net.ipv4.tcp_rmem=4096 131072 393216", "net.ipv4.tcp_wmem=4096 16384 393216"}

// transfer is a checked download or upload. It moves in steps, so that a fault always finds it unfinished.
type transfer struct {
	to      io.Writer
	from    io.Reader
	moved   int64        // bytes
	confirm func() error // checks what the server has received; nil for a download
}

// beginTransfer sends the request of a transfer.
type beginTransfer func(*fixture, *rig.Conn) *transfer

// advance moves a quarter of the payload.
func (t *transfer) advance() error { return t.move(payload.Size / 4) }

// finish moves the rest of the payload.
func (t *transfer) finish() error {
	if err := t.move(payload.Size - t.moved); err != nil || t.confirm == nil {
		return err
	}
	return t.confirm()
}

func (t *transfer) move(size int64) error {
	n, err := io.CopyN(t.to, t.from, size)
	t.moved += n
	if err != nil {
		return fmt.Errorf("after %d of %d bytes: %w", t.moved, payload.Size, err)
	}
	return nil
}

func download(s *fixture, c *rig.Conn) *transfer {
	s.Must(c.Send("send %d 0s %d", payload.Size, payload.Seed))
	return &transfer{to: payload.Checker(), from: c.Reader}
}

func upload(s *fixture, c *rig.Conn) *transfer {
	s.Must(c.Send("recv %d", payload.Size))
	return &transfer{to: c, from: payload.Reader(), confirm: func() error { return world.WantLine(c, payload.SHA256()) }}
}

func get(s *fixture, c *rig.Conn) *transfer {
	response, err := c.Get("/payload")
	s.Must(err)
	return &transfer{to: payload.Checker(), from: response.Body}
}

func put(s *fixture, c *rig.Conn) *transfer {
	const path = "/up/payload"
	s.Must(c.Send("PUT %s HTTP/1.1\r\nHost: web\r\nContent-Length: %d\r\n\r", path, payload.Size))
	confirm := func() error {
		response, err := http.ReadResponse(c.Reader, nil)
		if err != nil {
			return err
		}
		if response.StatusCode != http.StatusCreated {
			return fmt.Errorf("the response to the upload is %s", response.Status)
		}
		stored, err := os.Open(filepath.Join(s.Lab.Host(s.primary(c)).File("uploads"), path))
		if err != nil {
			return err
		}
		return errors.Join(payload.Check(stored), stored.Close(), os.Remove(stored.Name()))
	}
	return &transfer{to: c, from: payload.Reader(), confirm: confirm}
}
