// Command demo breaks unmodified servers under open connections, in network namespaces on this machine. It begins with the
// same kill behind HAProxy and behind the gateway. Then it shows failures of servers and of a gateway with two legs, a web
// application with one leg, HTTPS, SSH, FTP, telnet, sendmail, and three gateways that share an address.
// The exit status is 0 only if the gateway's clients got every byte right. `make demo` runs it.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"os/signal"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

const intro = `Clients reach two unmodified servers through HAProxy, or through a pair of ST-TCP gateways.

    client ----+---- HAProxy -------------+---- s1  nginx
               +---- gateways g1, g2 -----+---- s2  nginx

`

const twoLegsIntro = `TWO LEGS (legs: 2). A primary and a backup both execute each request.

`

const rate = 8 << 20 // bytes per second of a download

var (
	file  = content.Content{Seed: 1, Size: 3 * rate}
	small = content.Content{Seed: 2, Size: 100}

	oneLeg  = netip.AddrPortFrom(lab.VIP4, 80)   // the service "shop"
	twoLegs = netip.AddrPortFrom(lab.VIP4, 8080) // the service "web"
)

// scene is a download with a fault.
type scene struct {
	title string
	path  string
	// fail makes the fault happen. server is the one whose response the client gets.
	fail  func(s *stage, server string) (repair func() error, err error)
	lasts time.Duration // time until the repair; 0: the repair follows after the download
}

// scenes are the faults that the demo shows with two legs.
var scenes = []scene{
	{"the server's program hangs", plainPath, func(s *stage, server string) (func() error, error) {
		return s.servers[server].Cont, s.servers[server].Stop()
	}, 0},
	{"the server's network is away for a second", plainPath, func(s *stage, server string) (func() error, error) {
		return s.Lab.Host(server).Isolate()
	}, time.Second},
	{"the gateway is lost, and the other one takes over", plainPath, func(s *stage, _ string) (func() error, error) {
		return s.Gateway.Host.Isolate()
	}, 0},
}

func main() {
	rig.ServeIfAsked()
	keep := flag.Bool("keep", false, "leave the hosts up at the end, until Ctrl-C")
	flag.Parse()
	ctx, cancel := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGPIPE)
	defer cancel()
	if err := run(ctx, *keep); err != nil {
		fmt.Fprintln(os.Stderr, "\ndemo:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, keep bool) (err error) {
	fmt.Print(intro)
	l, err := lab.New(lab.Options{Cards: lab.NoCards, Hosts: lab.Standard("client", "haproxy", "g1", "g2", "s1", "s2")})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	s := newStage(ctx, l, "client")
	if err := s.start(); err != nil {
		return err
	}
	if err := s.besideHAProxy(); err != nil {
		return fmt.Errorf("the same kill behind HAProxy and the gateway: %w%s", err, s.logs())
	}
	fmt.Print(twoLegsIntro)
	fmt.Printf("%-52s%s\n", "During a download", "longest pause")
	for _, sc := range scenes {
		if err := s.play(sc, s.dialWeb); err != nil {
			return fmt.Errorf("%s: %w%s", sc.title, err, s.logs())
		}
	}
	fmt.Print("Every download was complete and right, each on one TCP connection.\n\n")
	if err := s.outlive(); err != nil {
		return fmt.Errorf("one connection outlives both servers: %w%s", err, s.logs())
	}
	if err := s.shop(); err != nil {
		return fmt.Errorf("a web application with one leg: %w%s", err, s.logs())
	}
	if err := s.encrypted(); err != nil {
		return fmt.Errorf("encrypted connections: %w%s", err, s.logs())
	}
	for _, show := range []func(context.Context) error{showFTP, showTelnet, showMail, showSpread} {
		if err := show(ctx); err != nil {
			return err
		}
	}
	if err := s.compare(); err != nil {
		return fmt.Errorf("compare without a failure: %w%s", err, s.logs())
	}
	if keep {
		fmt.Printf("\nTry `ip netns exec %s curl -O http://%v/file`. Ctrl-C removes everything.\n", l.Host("client").Namespace, oneLeg)
		<-ctx.Done()
	}
	return nil
}

// stage is a lab with a client, gateways and two servers.
type stage struct {
	rig.Scene
	ctx     context.Context // ends with Ctrl-C
	client  *lab.Host
	servers map[string]*lab.Process
	site    rig.Site
	keys    *rig.SSHKeys
}

func newStage(ctx context.Context, l *lab.Lab, client string) *stage {
	return &stage{ctx: ctx, Lab: l, client: l.Host(client), servers: map[string]*lab.Process{}}
}

func (s *stage) start() error {
	encrypted, err := s.startEncrypted()
	if err != nil {
		return err
	}
	err = errors.Join(file.WriteFile(s.Lab.Dir+"/site/file"), small.WriteFile(s.Lab.Dir+"/site/small"),
		s.startServer("s1"), s.startServer("s2"))
	if err != nil {
		return err
	}
	services := append(encrypted,
		rig.Service{Name: "shop", Ports: "80", Extra: "protocol: http"},
		rig.Service{Name: "web", Ports: "8080", Servers: []string{"s1:80", "s2:80"}, Extra: "protocol: http\nlegs: 2"})
	return s.Launch(rig.Config{Voters: []string{"g1", "g2"}, Services: services})
}

func (s *stage) startServer(host string) (err error) {
	const directives = "limit_rate %d; sendfile_max_chunk 64k; location /order { access_log %s; return 204; }" +
		"location /gzip/ { gzip on; gzip_types *; alias %s/; }"
	site := s.Lab.Dir + "/site"
	s.servers[host], err = rig.StartNginx(s.ctx, s.Lab.Host(host), site, fmt.Sprintf(directives, rate, s.ordersFile(), site))
	return err
}

// kill kills a server's nginx.
func (s *stage) kill(server string) (repair func() error, err error) {
	return func() error { return s.startServer(server) }, s.servers[server].Kill()
}

// play downloads the file on a connection that dial opens.
func (s *stage) play(sc scene, dial func(context.Context) (c *rig.Conn, service string, err error)) error {
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	if err := s.WaitUp(ctx); err != nil {
		return err
	}
	c, service, err := dial(ctx)
	if err != nil {
		return err
	}
	d := startDownload(c, sc.path)
	if err := d.waitUnderWay(); err != nil {
		return err
	}
	server, err := s.Gateway.Primary(ctx, service)
	if err != nil {
		return err
	}
	repair, err := sc.fail(s, server)
	if err != nil {
		return err
	}
	if sc.lasts > 0 {
		time.Sleep(sc.lasts)
		err = repair()
	}
	if err = errors.Join(err, <-d.done); err != nil {
		return err
	}
	fmt.Printf("  %-50s%10d ms\n", sc.title, d.longestPause.Milliseconds())
	if sc.lasts == 0 {
		return repair()
	}
	return nil
}

// dial connects the client. The connection ends with ctx.
func (s *stage) dial(ctx context.Context, to netip.AddrPort) (*rig.Conn, error) {
	c, err := rig.Dial(ctx, s.client, to)
	if err == nil {
		context.AfterFunc(ctx, func() { _ = c.Close() })
	}
	return c, err
}

func (s *stage) dialWeb(ctx context.Context) (*rig.Conn, string, error) {
	c, err := s.dial(ctx, twoLegs)
	return c, "web", err
}

// compare measures the cost of the gateway without faults. It measures the ways in turn, so that other load
// on the machine affects all of them equally.
func (s *stage) compare() error {
	ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
	defer cancel()
	s1, haproxy := s.Lab.Host("s1"), s.Lab.Host("haproxy")
	if _, err := rig.StartHAProxy(ctx, haproxy, []int{80}, s1); err != nil {
		return err
	}
	if err := s.WaitUp(ctx); err != nil {
		return err
	}
	ways := []struct {
		name string
		addr netip.AddrPort
		conn *rig.Conn
		took []time.Duration // duration of each request
	}{
		{name: "directly", addr: netip.AddrPortFrom(s1.Addr4(), 80)},
		{name: "through HAProxy", addr: netip.AddrPortFrom(haproxy.Addr4(), 80)},
		{name: "through the gateway, with one leg", addr: oneLeg},
		{name: "through the gateway, with two legs", addr: twoLegs},
	}
	for range 2000 {
		for i := range ways {
			w := &ways[i]
			if w.conn == nil {
				var err error
				if w.conn, err = s.dial(ctx, w.addr); err != nil {
					return fmt.Errorf("%s: %w", w.name, err)
				}
			}
			began := time.Now()
			if err := getSmall(w.conn); err != nil {
				return fmt.Errorf("%s: %w", w.name, err)
			}
			w.took = append(w.took, time.Since(began))
		}
	}
	fmt.Printf("%-52s%s\n", "Without a failure, a small request", "  median time")
	for _, w := range ways {
		slices.Sort(w.took)
		fmt.Printf("  %-50s%10d us\n", w.name, w.took[len(w.took)/2].Microseconds())
	}
	return nil
}

// logs returns the gateways' logs for an error message.
func (s *stage) logs() (text string) {
	for _, g := range s.Gateways {
		text += fmt.Sprintf("\nlog of %s: %s", g.Host.Name, g.Log())
	}
	return text
}
