// Package try is the proxy behind `sttcp try`. It sends each client's bytes to two servers over ordinary sockets, so it needs no
// privileges. Package explain decides when the client receives the first server's bytes, and judges the differences.
package try

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/cmd/sttcp/internal/explain"
	"sttcp/configs"
	"sttcp/proxy/protocol"
	"sttcp/takeover/handshake"
)

const (
	maxClients   = 256 // concurrent clients; others wait in the listen queue
	readSize     = 64 << 10
	dialTimeout  = 5 * time.Second
	probeTimeout = 200 * time.Millisecond // for a server to close a probe
	maxProbes    = 4
	// skew delays the backup's first request, so that times in milliseconds, and their checksums, do not agree by chance.
	skew = 3 * time.Millisecond
	// linger is how long the backup may take to close after the primary. Open connections are given the same time after a stop.
	linger = 2500 * time.Millisecond
)

// Proxy serves the clients of one trial.
type Proxy struct {
	servers [2]explain.Server
	header  configs.ProxyProtocol
	log     io.Writer

	dialing sync.Mutex // ensures that both servers receive connections in the same order
	probes  int

	mu    sync.Mutex // guards the trial and its connections
	trial *explain.Trial
}

// New returns a Proxy that sends the servers a PROXY header of the given version, if any, and writes a line for each client to log.
// It returns an error unless it reaches two different servers.
func New(ctx context.Context, service explain.Service, header configs.ProxyProtocol, log io.Writer) (*Proxy, error) {
	p := &Proxy{servers: service.Servers, header: header, log: log, trial: explain.NewTrial(service)}
	primary, primaryErr := p.probe(ctx, 0)
	backup, backupErr := p.probe(ctx, 1)
	if err := errors.Join(primaryErr, backupErr); err != nil {
		return nil, err
	}
	if primary == backup {
		return nil, fmt.Errorf("both servers are %s, which would execute each request twice; specify two different servers", primary)
	}
	return p, nil
}

// Serve accepts clients until ctx ends, closes the listener, and returns the evidence.
func (p *Proxy) Serve(ctx context.Context, listener *net.TCPListener) *explain.Trial {
	open, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	context.AfterFunc(ctx, func() {
		listener.Close()
		time.AfterFunc(linger, abort)
	})
	var clients sync.WaitGroup
	for slots := make(chan struct{}, maxClients); ; {
		slots <- struct{}{}
		client, err := listener.AcceptTCP()
		if err != nil {
			if ctx.Err() == nil {
				p.fail(fmt.Errorf("accept a client: %w", err))
			}
			break
		}
		clients.Go(func() {
			p.serve(open, client)
			<-slots
		})
	}
	clients.Wait()
	return p.trial
}

// locked runs do with the trial's lock and passes the current time.
func (p *Proxy) locked(do func(now time.Time)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	do(time.Now())
}

func (p *Proxy) fail(err error) {
	p.locked(func(time.Time) {
		fmt.Fprintln(p.log, "sttcp:", err)
		p.trial.Doubt(fmt.Sprintf("A client was not served: %v.", err))
	})
}

// dial connects to a server from a source port, or from a free port if that is 0. Another server's leg may have the same port.
func (p *Proxy) dial(ctx context.Context, side, sourcePort int) (*net.TCPConn, error) {
	server, dialer := p.servers[side], net.Dialer{Timeout: dialTimeout, LocalAddr: &net.TCPAddr{Port: sourcePort}, Control: sharePort}
	leg, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(server.Host, strconv.Itoa(int(server.Port))))
	if err != nil {
		return nil, fmt.Errorf("connect to server %s: %w", server.Name, err)
	}
	_, _ = leg.Write(protocol.OwnHeader(p.header, leg)) // the next read reports an error
	return leg.(*net.TCPConn), nil
}

func sharePort(_, _ string, socket syscall.RawConn) (err error) {
	controlErr := socket.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1) })
	return errors.Join(controlErr, err)
}

// probe opens and closes a connection, as a health check does, and returns the server's address.
func (p *Proxy) probe(ctx context.Context, side int) (address string, err error) {
	leg, err := p.dial(ctx, side, 0)
	if err != nil {
		return "", err
	}
	defer leg.Close()
	// Some servers take only one client at a time, so wait until this server has noticed the close. An error also means that it has.
	_ = errors.Join(leg.CloseWrite(), leg.SetDeadline(time.Now().Add(probeTimeout)))
	_, _ = io.Copy(io.Discard, leg)
	return leg.RemoteAddr().String(), nil
}

// connect opens the legs of a client. As behind a gateway, both have the same source port, which some servers put into their responses.
// Behind a gateway, the servers also get different numbers of health checks. To mimic that, the backup receives an extra probe for each of
// the first clients, so that connection counters do not agree by chance.
func (p *Proxy) connect(ctx context.Context) (legs [2]*net.TCPConn, err error) {
	p.dialing.Lock()
	defer p.dialing.Unlock()
	if p.probes < maxProbes {
		if _, err := p.probe(ctx, 1); err != nil {
			return legs, err
		}
		p.probes++
	}
	if legs[0], err = p.dial(ctx, 0, 0); err != nil {
		return legs, err
	}
	if legs[1], err = p.dial(ctx, 1, legs[0].LocalAddr().(*net.TCPAddr).Port); err != nil {
		legs[0].Close()
	}
	return legs, err
}

// relay is a client with its legs.
type relay struct {
	*Proxy
	client   *net.TCPConn
	legs     [2]*net.TCPConn
	conn     *explain.ComparedConn
	skewOnce func()
}

func (p *Proxy) serve(ctx context.Context, client *net.TCPConn) {
	defer client.Close()
	legs, err := p.connect(ctx)
	if err != nil {
		p.fail(err)
		return
	}
	r := relay{Proxy: p, client: client, legs: legs, skewOnce: sync.OnceFunc(func() { time.Sleep(skew) })}
	p.locked(func(now time.Time) {
		r.conn = p.trial.Open(now)
		fmt.Fprintf(p.log, "connection %d from %s\n", r.conn.Number(), client.RemoteAddr())
	})
	ctx, abort := context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { _ = errors.Join(client.Close(), legs[0].Close(), legs[1].Close()) })

	var readers sync.WaitGroup
	readers.Go(func() {
		if err := r.forwardRequests(); err != nil {
			abort()
		}
	})
	responses := [2]chan []byte{make(chan []byte), make(chan []byte)}
	for side, leg := range legs {
		readers.Go(func() { read(ctx, leg, responses[side]) })
	}
	r.forwardResponses(ctx, responses)
	abort()
	readers.Wait()
	p.locked(r.conn.Close)
}

// forwardRequests sends the client's bytes and its FIN to both servers. The reader of a leg reports that leg's errors.
func (r relay) forwardRequests() error {
	_, err := io.Copy(r, r.client)
	if err == nil {
		r.locked(func(time.Time) { r.conn.Leave() })
		_ = errors.Join(r.legs[0].CloseWrite(), r.legs[1].CloseWrite())
	}
	return err
}

func (r relay) Write(request []byte) (int, error) {
	r.locked(func(now time.Time) { r.conn.Request(now, request) })
	_, _ = r.legs[0].Write(request)
	r.skewOnce()
	r.writeToBackup(request)
	r.locked(r.conn.Sent)
	return len(request), nil
}

// writeToBackup sends a request to the backup, and records a doubt if the backup does not read it. A healthy server may respond before
// it reads more, and a slow client prolongs that. So a backup is blamed only if no response has arrived or waited during the whole timeout.
func (r relay) writeToBackup(request []byte) {
	backup := r.legs[1]
	for {
		before, wasBlocked := receivedBy(backup)
		_ = backup.SetWriteDeadline(time.Now().Add(linger)) // the write reports an error
		n, err := backup.Write(request)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		request = request[n:]
		if after, _ := receivedBy(backup); after == before && !wasBlocked {
			r.locked(func(time.Time) {
				r.trial.Doubt("The second server stopped reading a request that the first server had accepted.")
			})
		}
	}
}

// receivedBy returns how many bytes a leg has received, and whether some of them are still unread (SIOCINQ in tcp(7)). It returns
// zero values after an error.
func receivedBy(leg *net.TCPConn) (total uint64, hasUnread bool) {
	if socket, err := leg.SyscallConn(); err == nil {
		total = handshake.TCPInfo(socket).Bytes_received
		_ = socket.Control(func(fd uintptr) {
			unread, _ := unix.IoctlGetInt(int(fd), unix.SIOCINQ)
			hasUnread = unread > 0
		})
	}
	return total, hasUnread
}

// read sends a server's bytes to out, followed by an empty slice at the end of the stream. Each slice is valid until the next slice is
// received.
func read(ctx context.Context, leg net.Conn, out chan<- []byte) {
	buffer, spare := make([]byte, readSize), make([]byte, readSize)
	for n := 1; n > 0; buffer, spare = spare, buffer {
		n, _ = leg.Read(buffer)
		select {
		case out <- buffer[:n]:
		case <-ctx.Done():
			return
		}
	}
}

// forwardResponses sends the client what the ComparedConn releases, until both servers have closed or the client has gone.
func (r relay) forwardResponses(ctx context.Context, responses [2]chan []byte) {
	var giveUp <-chan time.Time
	for {
		var released []byte
		var again time.Time
		var accepted [2]chan []byte
		var isDelivered bool
		r.locked(func(now time.Time) {
			released, again = r.conn.Release(now)
			isDelivered = r.conn.IsDelivered()
			for side := range accepted {
				if r.conn.Accepts(side) {
					accepted[side] = responses[side]
				}
			}
		})
		if len(released) > 0 {
			began := time.Now()
			_, err := r.client.Write(released)
			r.locked(func(now time.Time) { r.conn.Excuse(now.Sub(began)) })
			if err != nil {
				return
			}
			continue
		}
		if isDelivered && giveUp == nil {
			_ = r.client.CloseWrite() // fails only if the client has gone
			giveUp = time.After(linger)
		}
		if isDelivered && accepted[1] == nil {
			return
		}
		var wake <-chan time.Time
		if !again.IsZero() {
			wake = time.After(time.Until(again))
		}
		select {
		case data := <-accepted[0]:
			r.record(ctx, 0, data)
		case data := <-accepted[1]:
			r.record(ctx, 1, data)
		case <-wake:
		case <-giveUp:
			return
		case <-ctx.Done():
			return
		}
	}
}

// record passes a server's bytes to the comparison. After an abort it does nothing, because the server did not cause the end of the stream.
func (r relay) record(ctx context.Context, side int, data []byte) {
	if ctx.Err() == nil {
		r.locked(func(now time.Time) { r.conn.Response(now, side, data) })
	}
}
