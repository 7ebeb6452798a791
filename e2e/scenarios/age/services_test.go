package age

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// keepAlive is the value of the key `keepalive`. It is the shortest time that the gateway accepts.
const keepAlive = time.Second

// service is a kind of service, with its client.
type service struct {
	name       string
	legs       int
	port       int // at the virtual IP
	serverPort int // services with the same server port share a program
	keys       string
	newDialog  func() world.Dialog // for one client
	site       *rig.Site           // nil: the client does not use TLS
}

var (
	oneLeg  = echoService("one-leg", 1, 7001, "legs: 1")
	twoLegs = echoService("two-legs", 2, 7002, "legs: 2")
)

// echoService returns a service that has a test server of its own.
func echoService(name string, legs, port int, keys string) service {
	return service{name, legs, port, port, keys, func() world.Dialog { return echoDialog{port} }, nil}
}

// allServices returns a service for each way in which the gateway keeps a connection.
func allServices(w *world.World) []service {
	w.Helper()
	const shortLag = "\nlag: {limit: 5s}" // by default, these clients would wait for a hung server for 10 or 30 s
	site := w.NewSite("site")
	sshKeys, err := rig.NewSSHKeys(w.TempDir())
	w.Must(err)
	web := func() world.Dialog { return &world.WebDialog{Address: lab.VIP4} }
	redis := func() world.Dialog { return redisDialog{} }
	ftp := func() world.Dialog { return world.FTPDialog{World: w} }
	shell := func() world.Dialog { return &world.SSHDialog{Keys: sshKeys} }
	return []service{
		oneLeg,
		twoLegs,
		echoService("stateful", 2, 7003, world.Stateful+shortLag),
		{"resume", 1, 80, 80, world.WebProtocol + shortLag, web, nil},
		{"http", 2, 8080, 80, world.WebKeys, web, nil},
		{"redis", 2, world.RedisPort, world.RedisPort, "protocol: redis", redis, nil},
		{"tls", 2, 443, 80, world.WebKeys + "\n" + site.Termination(), web, &site},
		{"ftp", 2, 21, 21, "protocol: ftp", ftp, nil},
		{"ssh", 2, 22, 22, sshKeys.Termination(2), shell, nil},
	}
}

// config returns the service's configuration, in which s1 is the primary of all connections.
func (s service) config() rig.Service {
	c := rig.Service{
		Name:    s.name,
		Ports:   strconv.Itoa(s.port),
		Servers: []string{fmt.Sprint("s1:", s.serverPort), fmt.Sprint("s2:", s.serverPort)},
		Extra:   fmt.Sprintf("keepalive: %v\n%s", keepAlive, s.keys),
	}
	if s.legs == 1 {
		c.ServerKeys = map[string]string{"s2": "backup: true"}
	}
	return c
}

// echoDialog uses the test server. Each request is unique on its connection.
type echoDialog struct{ port int }

func (d echoDialog) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return rig.StartTestServer(ctx, h, d.port)
}

func (echoDialog) Login(*rig.Conn) error  { return nil }
func (echoDialog) Logout(*rig.Conn) error { return nil }

func (echoDialog) Ask(c *rig.Conn, n int) error { return c.Ask(fmt.Sprint("say ", n), strconv.Itoa(n)) }

// redisDialog reads the name that it has given to its connection. Its session is the password and that name.
type redisDialog struct{}

func (redisDialog) Serve(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return world.LockedRedis(ctx, h)
}

func (redisDialog) Login(c *rig.Conn) error {
	if err := world.AskRedis(c, "OK", "AUTH", world.LoginPassword); err != nil {
		return err
	}
	return world.AskRedis(c, "OK", "CLIENT", "SETNAME", "alice")
}

func (redisDialog) Logout(*rig.Conn) error { return nil }

func (redisDialog) Ask(c *rig.Conn, _ int) error {
	return world.AskRedis(c, "alice", "CLIENT", "GETNAME")
}
