package configedits

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/pires/go-proxyproto"
	"golang.org/x/crypto/ssh"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
)

const sshPort = 22

// target is a service as its clients know it.
type target struct {
	*configs.Service
	vip    *configs.VirtualIP
	host   *lab.Host // of the clients
	shared *sharedFiles
}

// targets returns the services of the current file.
func (w *world) targets() (all []target) {
	for vip, s := range w.config(w.file, "g1").Services() {
		all = append(all, target{Service: s, vip: vip, host: w.Lab.Host("client"), shared: w.shared})
	}
	return all
}

func (w *world) target(service string) target {
	all := w.targets()
	return all[slices.IndexFunc(all, func(t target) bool { return t.Name == service })]
}

// endpoints returns each address of the service with the first port of each range.
func (t target) endpoints() (all []netip.AddrPort) {
	for _, address := range t.Destinations(t.vip) {
		for _, ports := range t.Ports {
			all = append(all, netip.AddrPortFrom(address, ports.First))
		}
	}
	return all
}

// client is a connection to a service.
type client struct {
	io.ReadWriter
	socket    net.Conn
	handshake string // what the client has learned from TLS or SSH
	usesHTTP  bool
	requests  int
}

// closeWith closes a connection when ctx ends, unless stop is called first.
func closeWith(ctx context.Context, c io.Closer) (stop func() bool) {
	return context.AfterFunc(ctx, func() { _ = c.Close() })
}

// connect opens a connection that lasts until ctx ends, and checks a first response.
func (t target) connect(ctx context.Context, to netip.AddrPort) (*client, error) {
	socket, err := t.host.Dial(ctx, "tcp", to.String())
	if err != nil {
		return nil, err
	}
	closeWith(ctx, socket)
	c := &client{ReadWriter: socket, socket: socket, usesHTTP: t.Protocol == configs.ProtocolHTTP}
	switch {
	case len(t.AcceptProxy) > 0:
		_, err = proxyproto.HeaderProxyFromAddrs(2, socket.LocalAddr(), socket.RemoteAddr()).WriteTo(socket)
	case t.TLS != nil:
		err = c.beginTLS(t.shared)
	case to.Port() == sshPort:
		err = c.beginSSH()
	}
	if err != nil {
		return nil, err
	}
	return c, c.ask()
}

// beginTLS accepts any certificate, and notes which one it was.
func (c *client) beginTLS(shared *sharedFiles) error {
	encrypted := tls.Client(c.socket, &tls.Config{
		InsecureSkipVerify: true, ServerName: "b", NextProtos: []string{"one", "two"},
		Certificates: []tls.Certificate{shared.certs["a"].Certificate},
	})
	if err := encrypted.Handshake(); err != nil {
		return err
	}
	state := encrypted.ConnectionState()
	c.ReadWriter = encrypted
	c.handshake = fmt.Sprintf("certificate %v, protocol %q", state.PeerCertificates[0].Subject, state.NegotiatedProtocol)
	return nil
}

// beginSSH accepts any host key, notes which one it was, and starts cat.
func (c *client) beginSSH() error {
	noteKey := func(_ string, _ net.Addr, key ssh.PublicKey) error {
		c.handshake = "host key " + ssh.FingerprintSHA256(key)
		return nil
	}
	config := &ssh.ClientConfig{User: rig.SSHUser, Auth: []ssh.AuthMethod{ssh.Password(rig.SSHPassword)}, HostKeyCallback: noteKey}
	conn, channels, requests, err := ssh.NewClientConn(c.socket, "gateway", config)
	if err != nil {
		return err
	}
	session, err := ssh.NewClient(conn, channels, requests).NewSession()
	if err != nil {
		return err
	}
	in, inErr := session.StdinPipe()
	out, outErr := session.StdoutPipe()
	c.ReadWriter = struct {
		io.Reader
		io.Writer
	}{out, in}
	return errors.Join(inErr, outErr, session.Start("cat"))
}

// ask sends the next request, and checks each byte of its response.
func (c *client) ask() error {
	c.requests++
	request := fmt.Sprintf("request %d of %v\r\n", c.requests, c.socket.LocalAddr())
	if c.usesHTTP {
		request = fmt.Sprintf("GET /%d HTTP/1.1\r\nHost: %v\r\n\r\n", c.requests, c.socket.LocalAddr())
	}
	if _, err := io.WriteString(c, request); err != nil {
		return err
	}
	want := responseTo(request)
	got := make([]byte, len(want))
	n, err := io.ReadFull(c, got)
	if string(got[:n]) != want[:n] {
		return fmt.Errorf("%w response: %q instead of %q", content.ErrWrong, got[:n], want)
	}
	return err
}

// pace is the pause between two requests of a flow. Several of them fall into each reload.
const pace = 80 * time.Millisecond

// flow is a sequence of requests that ends with the first error.
type flow struct {
	*rig.Client
	service string
	cancel  func() // closes its connection
}

func startFlow(ctx context.Context, service string, open func(context.Context) (ask func() error, err error)) (*flow, error) {
	ctx, cancel := context.WithCancel(ctx)
	ask, err := open(ctx)
	if err != nil {
		cancel()
		return nil, fmt.Errorf("connect to %s: %w", service, err)
	}
	return &flow{Client: rig.Repeat(pace, ask), service: service, cancel: cancel}, nil
}

// openLong returns the requests of one connection.
func (t target) openLong(ctx context.Context) (ask func() error, err error) {
	c, err := t.connect(ctx, t.endpoints()[0])
	return c.ask, err
}

// openShort returns requests that each have a connection of their own.
func (t target) openShort(ctx context.Context) (ask func() error, err error) {
	return func() error {
		short, cancel := context.WithCancel(ctx)
		defer cancel()
		_, err := t.connect(short, t.endpoints()[0])
		return err
	}, nil
}

// traffic has a long connection to each service, and a stream of short ones to the bystanders. Its keys describe the flows.
type traffic map[string]*flow

// isBystander reports whether no row edits a service. Its flows last through all edits of a row.
func isBystander(service string) bool { return service == "neighbour" || service == "bystander" }

// start starts the flows that are missing.
func (all traffic) start(ctx context.Context, targets []target) error {
	for _, t := range targets {
		kinds := map[string]func(context.Context) (func() error, error){"the long connection to " + t.Name: t.openLong}
		if isBystander(t.Name) {
			kinds["a short connection to "+t.Name] = t.openShort
		}
		for name, open := range kinds {
			if all[name] != nil {
				continue
			}
			started, err := startFlow(ctx, t.Name, open)
			if err != nil {
				return err
			}
			all[name] = started
		}
	}
	return nil
}

// check waits until each flow has got a response to a new request. Those of the services in mayEnd may also have failed, but
// they must neither hang nor have got a wrong byte.
func (all traffic) check(ctx context.Context, mayEnd []string) error {
	ctx, cancel := context.WithTimeout(ctx, stepLimit)
	defer cancel()
	before := map[*flow]int64{}
	for _, f := range all {
		before[f] = f.Value()
	}
	for name, f := range all {
		if err := f.Reach(ctx, before[f]+2); err != nil && f.Running() {
			return fmt.Errorf("%s hangs: %w", name, err)
		}
		failure := f.Err()
		isAllowed := slices.Contains(mayEnd, f.service) && !errors.Is(failure, content.ErrWrong)
		if failure != nil && !isAllowed {
			return fmt.Errorf("%s has failed: %w", name, failure)
		}
	}
	return nil
}

// stop ends the flows of some services between two requests. Within a request, SIGPIPE could end the SSH command at only one
// server, which the gateway rightly reports.
func (all traffic) stop(ctx context.Context, isChosen func(service string) bool) {
	ctx, cancel := context.WithTimeout(ctx, stepLimit)
	defer cancel()
	maps.DeleteFunc(all, func(_ string, f *flow) bool {
		if isChosen(f.service) {
			_ = f.End(ctx) // check judges the errors
			f.cancel()
		}
		return isChosen(f.service)
	})
}
