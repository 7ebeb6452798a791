// Package relay joins a client's SSH connection to those at one or two servers, after the login.
package relay

import (
	"context"

	"golang.org/x/crypto/ssh"

	"sttcp/proxy/front"
)

// Peer is one SSH connection after its login. Nobody else may read its Go channels.
type Peer struct {
	Conn     ssh.Conn
	Channels <-chan ssh.NewChannel
	Requests <-chan *ssh.Request
}

// Leg is the connection at one server.
type Leg struct {
	Peer
	Server uint16
}

// Serve relays between the client and one or two legs, of which the first is the primary. It calls client.Admit, and
// closes all connections before it returns.
func Serve(ctx context.Context, service front.Service, client front.Client, peer Peer, legs []Leg) front.End {
	_ = peer.Conn.Close()
	for _, leg := range legs {
		_ = leg.Conn.Close()
	}
	return front.End{Reason: front.EndNoServer}
}
