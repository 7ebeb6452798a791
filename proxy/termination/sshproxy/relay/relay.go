// Package relay forwards a client's SSH channels to one or two servers, after the login. The SSH connection to each server is
// called a leg. Package tee implements the rules for each channel, and this package does the I/O.
//
// One mutex guards a connection and its channels, and is never held during I/O. An idle connection has few goroutines,
// because the goroutines that send to a server exist only while there is something to send.
package relay

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/configs"
	"sttcp/proxy/support/panics"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/sshproxy/tee"
	"sttcp/proxy/types/conn"
)

// MaxChannels limits the channels of one connection, including those that remain open only on a server.
const MaxChannels = 128

// Peer is one SSH connection after its login. Nobody else may read its Go channels.
type Peer struct {
	Conn     ssh.Conn
	Channels <-chan ssh.NewChannel
	Requests <-chan *ssh.Request
}

// Leg is the connection to one server.
type Leg struct {
	Peer
	Server uint16
}

// connection is a client's connection with its legs.
type connection struct {
	service termination.Service
	options configs.SSHOptions
	client  termination.Client
	peer    Peer
	wake    chan struct{} // makes run check the state again
	done    chan struct{} // closed when run returns

	aborted       context.Context // ends when abort has closed all connections
	setAborted    context.CancelFunc
	disconnecting sync.WaitGroup // one call of disconnect per leg

	mu                     sync.Mutex
	legs                   []*leg
	primary                int // the leg for new channels
	channels               map[*channel]struct{}
	slots                  int  // channels that count against MaxChannels
	isGlobalRequestPending bool // a global request is waiting for the servers
	clientLeft             bool
	broken                 bool // the client's whole connection must be failed
	end                    termination.CloseReason
	probeTimer             probeTimer
	keepAlives             []*ssh.Request // the servers' keep-alives, waiting for the client to answer one

	activeAt             time.Time // time of the last payload
	fromClient, toClient uint64
	failovers            int
}

// Serve relays between the client and one or two legs, of which the first is the primary. It calls client.Admit, and
// closes all connections before it returns.
func Serve(
	ctx context.Context, service termination.Service, options configs.SSHOptions, client termination.Client, peer Peer, legs []Leg,
) termination.CloseReason {
	c := &connection{service: service, options: options, client: client, peer: peer, wake: make(chan struct{}, 1), done: make(chan struct{}),
		channels: map[*channel]struct{}{}, activeAt: time.Now(), end: termination.CloseReason{Reason: conn.EndClosed}}
	for _, l := range legs {
		c.legs = append(c.legs, &leg{Leg: l, up: true})
	}
	c.aborted, c.setAborted = context.WithCancel(context.Background())
	defer context.AfterFunc(ctx, func() { c.abort(termination.CloseReason{Reason: conn.EndKilled}) })()
	defer c.close()
	client.Admit(c.describe)
	c.spawn(c.run)
	_ = peer.Conn.Wait()
	c.locked(c.abandon)
	<-c.done

	c.mu.Lock()
	defer c.mu.Unlock()
	return c.end
}

// run handles all connection-level events, until nothing is left to do for the client.
func (c *connection) run() {
	defer close(c.done)
	var (
		client  = c.peer // each Go channel is set to nil once it is closed
		servers [tee.Legs]Peer
		opening ssh.NewChannel // waits for the global requests that the client sent before it
		closing <-chan time.Time
	)
	for i, l := range c.legs {
		servers[i] = l.Peer
	}
	changed := c.applyServerStates()
	for {
		c.mu.Lock()
		isGlobalRequestPending, isOver, isDone := c.isGlobalRequestPending, c.isOver(), c.clientLeft && len(c.channels) == 0
		c.mu.Unlock()
		if isDone {
			return
		}
		if isOver && closing == nil {
			// Closing with unread data would send a RST, which would discard output that is still in flight.
			_ = c.client.Conn().CloseWrite()
			closing = time.After(tee.TimeoutFactor * c.service.LagLimit())
		}
		if opening != nil && !isGlobalRequestPending && len(client.Requests) == 0 {
			c.openForClient(opening)
			opening = nil
			continue
		}
		requests, channels := client.Requests, client.Channels
		if isGlobalRequestPending {
			requests = nil
		}
		if opening != nil {
			channels = nil
		}
		select {
		case r, ok := <-requests:
			if ok {
				c.forwardRequest(r)
			} else {
				client.Requests = nil
			}
		case opening = <-channels:
			if opening == nil {
				client.Channels = nil
			}
		case r := <-servers[0].Requests:
			c.refuseRequest(0, &servers[0], r)
		case r := <-servers[1].Requests:
			c.refuseRequest(1, &servers[1], r)
		case n := <-servers[0].Channels:
			c.openForServer(0, &servers[0], n)
		case n := <-servers[1].Channels:
			c.openForServer(1, &servers[1], n)
		case <-changed:
			changed = c.applyServerStates()
		case <-closing:
			_ = c.peer.Conn.Close()
		case <-c.wake:
		}
	}
}

// abandon ends all channels for a client whose connection has ended. The servers still receive its input.
func (c *connection) abandon() {
	c.clientLeft = true
	for ch := range c.channels {
		ch.tee.Abandon()
		ch.advance()
	}
	signal(c.wake)
}

// isOver reports whether the gateway has nothing more for the client.
func (c *connection) isOver() bool {
	for ch := range c.channels {
		if !ch.closed {
			return c.broken
		}
	}
	return c.broken || !c.legs[c.primary].up
}

// fail records the first reason why the client received an error.
func (c *connection) fail(end termination.CloseReason) {
	if c.end.Reason == conn.EndClosed {
		c.end = end
	}
}

// failTunnel reports a broken tunnel by ending the client's whole connection, because SSH has no other error for a tunnel. It
// does nothing while a session channel is open. The client then closes the tunnel's socket, just as it would at the end of
// the connection.
func (c *connection) failTunnel() {
	for ch := range c.channels {
		if ch.isSession && !ch.closed {
			return
		}
	}
	c.broken = true
	signal(c.wake)
}

// abort resets the client's connection and closes the legs. That ends all I/O.
func (c *connection) abort(end termination.CloseReason) {
	c.mu.Lock()
	c.end = end
	c.probeTimer.stop()
	c.mu.Unlock()
	_ = c.client.Conn().SetLinger(0)
	_ = c.peer.Conn.Close()
	for _, l := range c.legs {
		_ = l.Conn.Close()
	}
	c.setAborted()
}

func (c *connection) close() {
	c.mu.Lock()
	c.probeTimer.stop()
	c.mu.Unlock()
	c.peer.close()
	for _, l := range c.legs {
		l.discard()
	}
	c.disconnecting.Wait()
	for _, l := range c.legs {
		_ = l.Conn.Close()
	}
}

func (p Peer) close() {
	_ = p.Conn.Close()
	p.discard()
}

// discard drains the peer's requests and new channels. Otherwise the SSH library would block on them and leak its goroutine.
func (p Peer) discard() {
	go ssh.DiscardRequests(p.Requests)
	go func() {
		for range p.Channels {
		}
	}()
}

// spawn runs f in a goroutine. A panic there ends only this connection.
func (c *connection) spawn(f func()) {
	go func() {
		defer panics.Contain(c.abortAfterPanic)
		f()
	}()
}

// abortAfterPanic ends the connection. Each goroutine and each timer of the connection passes it to panics.Contain.
func (c *connection) abortAfterPanic() {
	c.locked(func() { clear(c.channels) }) // they may never finish
	c.abort(termination.CloseReason{Reason: conn.EndInternalError})
	signal(c.wake)
}

// locked runs f under the mutex, and unlocks it even if f panics.
func (c *connection) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *connection) log() *slog.Logger {
	return c.service.Log().With("client", c.client.RealClient().From.String())
}

func (c *connection) describe() (state conn.Conn, channels int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	state = conn.Conn{Primary: c.primary, Idle: now.Sub(c.activeAt), FromClient: c.fromClient, ToClient: c.toClient,
		Changes: c.failovers}
	for _, l := range c.legs {
		state.Legs = append(state.Legs, conn.Leg{Server: l.Server, Up: l.up})
		state.Differs = state.Differs || l.hasUnmirroredForward
	}
	for ch := range c.channels {
		if ch.tee.Result() == tee.Open {
			state.Differs = state.Differs || !ch.tee.Protected()
			state.Unproven = max(state.Unproven, ch.tee.Lag(now))
		}
	}
	state.Differs = state.Differs && c.hasBackup()
	return state, c.slots
}

// signal wakes the goroutine that receives from a Go channel of capacity 1.
func signal(wake chan struct{}) {
	select {
	case wake <- struct{}{}:
	default:
	}
}
