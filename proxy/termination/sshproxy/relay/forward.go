package relay

import (
	"errors"
	"net/netip"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/proxy/termination/sshproxy/tee"
)

// forwardRequest forwards a client's global request. Only one is in flight at a time, because replies have no IDs.
func (c *connection) forwardRequest(r *ssh.Request) {
	// no-more-sessions could overtake the client's first channel, and sshd would then disconnect. A proof of host keys is
	// valid only for the connection on which it was made.
	if r.Type == "no-more-sessions@openssh.com" || strings.HasPrefix(r.Type, "hostkeys-prove") {
		_ = r.Reply(false, nil)
		return
	}
	c.locked(func() {
		c.isGlobalRequestPending = true
		c.watchSoon(time.Now())
	})
	c.spawn(func() {
		if reply := c.ask(r); reply.arrived {
			_ = r.Reply(reply.ok, reply.payload)
		}
		c.locked(func() { c.isGlobalRequestPending = false })
		signal(c.wake)
	})
}

// globalReply is a server's reply to a global request.
type globalReply struct {
	arrived, ok bool
	payload     []byte
}

// ask sends a global request to the servers, and returns the primary's reply. The request goes to the backup second, and only
// if the primary accepted it or is lost: a failover must not give the client what its server refused.
func (c *connection) ask(r *ssh.Request) globalReply {
	var primary int
	c.locked(func() { primary = c.primary })
	listens := r.Type == "tcpip-forward" || r.Type == "streamlocal-forward@openssh.com"
	send := func(l *leg, payload []byte) globalReply {
		ok, reply, err := l.Conn.SendRequest(r.Type, r.WantReply || listens, payload)
		return globalReply{arrived: err == nil, ok: ok, payload: reply}
	}
	first := send(c.legs[primary], r.Payload)
	isRefused := first.arrived && !first.ok && (r.WantReply || listens)
	if len(c.legs) < tee.Legs || isRefused {
		return first
	}
	second := send(c.legs[1-primary], withPort(r, first.payload))
	if !first.arrived {
		return second
	}
	if listens && !second.ok {
		c.locked(func() { c.legs[primary].hasUnmirroredForward = true })
	}
	return first
}

// withPort returns the payload of a request for the backup. If the primary chose a port for `ssh -R 0:...`, the backup must
// listen on the same port (RFC 4254, section 7.1).
func withPort(r *ssh.Request, reply []byte) []byte {
	const anyPort = "\x00\x00\x00\x00"
	address, isAny := strings.CutSuffix(string(r.Payload), anyPort)
	if r.Type != "tcpip-forward" || !isAny || len(reply) != len(anyPort) {
		return r.Payload
	}
	return append([]byte(address), reply...)
}

// refuseRequest refuses a server's global request, such as a keep-alive, or an announcement of host keys that the gateway may
// not have. A nil r means that the connection to the server has ended.
func (c *connection) refuseRequest(i int, server *Peer, r *ssh.Request) {
	if r != nil {
		c.refuse(r)
		return
	}
	server.Requests = nil
	c.locked(func() {
		c.removeLeg(i, "ended")
		c.reconsider()
	})
}

// maxKeepAlives limits the server keep-alives that are waiting for the client. sshd gives up after three by default.
const maxKeepAlives = 64

// refuse refuses a server's request. A keep-alive is answered only after the client has answered a keep-alive itself, so that
// the server's ClientAliveInterval detects a client that has vanished. All replies are equal, so their order does not matter.
func (c *connection) refuse(r *ssh.Request) {
	var waits, isFirst bool
	c.locked(func() {
		waits = r.Type == keepAlive && r.WantReply && len(c.keepAlives) < maxKeepAlives
		if waits {
			c.keepAlives = append(c.keepAlives, r)
			isFirst = len(c.keepAlives) == 1
		}
	})
	switch {
	case !waits:
		_ = r.Reply(false, nil)
	case isFirst:
		c.spawn(c.probeClient)
	}
}

// probeClient sends the client a keep-alive, and then replies to those of the servers. It also replies if the client's
// connection has ended, because a server may still be finishing a command.
func (c *connection) probeClient() {
	c.peer.answers()
	var waiting []*ssh.Request
	c.locked(func() {
		waiting = c.keepAlives
		c.keepAlives = nil
	})
	for _, r := range waiting {
		_ = r.Reply(false, nil)
	}
}

// openForClient opens a client's channel on the servers.
func (c *connection) openForClient(n ssh.NewChannel) {
	var ch *channel
	c.locked(func() {
		primary := c.primary
		if c.hasBackup() && c.legs[primary].aversion() > c.legs[1-primary].aversion() {
			primary = 1 - primary
		}
		ch = c.addChannel(n.ChannelType(), primary, staysOnServer(n))
	})
	if ch == nil {
		_ = n.Reject(ssh.ResourceShortage, "too many channels")
		return
	}
	c.spawn(func() {
		refusal := ch.open(func(l *leg) (ssh.Channel, <-chan *ssh.Request, error) {
			return l.Conn.OpenChannel(n.ChannelType(), n.ExtraData())
		})
		if refusal != nil {
			_ = n.Reject(refusal.Reason, refusal.Message)
			ch.serve(nil, nil)
			return
		}
		client, requests, _ := n.Accept() // both are nil if the client has disconnected
		ch.serve(client, requests)
	})
}

// staysOnServer reports whether a channel terminates on the server that opens it. A tunnel to a third host must go through only
// one server, or that host would receive each request twice.
func staysOnServer(n ssh.NewChannel) bool {
	switch n.ChannelType() {
	case "session", "direct-streamlocal@openssh.com":
		return true
	case "direct-tcpip":
		host := firstString(n.ExtraData())
		address, err := netip.ParseAddr(host)
		return strings.EqualFold(host, "localhost") || err == nil && address.IsLoopback()
	}
	return false
}

// openForServer forwards a channel that a server opens, for `ssh -R`, an agent or X11. It refuses the backup's channels,
// because the client would do everything twice. A nil n means that the server will open no more channels.
func (c *connection) openForServer(i int, server *Peer, n ssh.NewChannel) {
	if n == nil {
		server.Channels = nil
		return
	}
	var ch *channel
	c.locked(func() {
		if i == c.primary || c.legs[i].hasUnmirroredForward {
			ch = c.addChannel(n.ChannelType(), i, false)
		}
	})
	if ch == nil {
		_ = n.Reject(ssh.ResourceShortage, "this server is the backup, or has too many channels")
		return
	}
	c.spawn(func() {
		client, requests, err := c.peer.Conn.OpenChannel(n.ChannelType(), n.ExtraData())
		_ = ch.open(func(*leg) (ssh.Channel, <-chan *ssh.Request, error) { // the opener has already told the server
			if err != nil {
				refusal := refusalOf(err)
				_ = n.Reject(refusal.Reason, refusal.Message)
				return nil, nil, refusal
			}
			return n.Accept()
		})
		ch.serve(client, requests)
	})
}

// refusalOf returns the error to send to the other side if a channel could not be opened.
func refusalOf(err error) *ssh.OpenChannelError {
	if refusal, ok := errors.AsType[*ssh.OpenChannelError](err); ok {
		return refusal
	}
	return &ssh.OpenChannelError{Reason: ssh.ConnectionFailed, Message: "connection lost"}
}

// firstString returns the string at the beginning of a payload, or "" if there is none.
func firstString(payload []byte) string {
	var fields struct {
		First string
		Rest  []byte `ssh:"rest"`
	}
	if ssh.Unmarshal(payload, &fields) != nil {
		return ""
	}
	return fields.First
}
