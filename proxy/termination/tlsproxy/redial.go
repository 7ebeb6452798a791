package tlsproxy

import (
	"context"
	"net"
	"time"

	"sttcp/proxy/termination"
)

// With tls.servers, a re-encryptor accepts a leg before it has reached the real server. So the data plane cannot see that the server is
// silent, and does not choose another server as it would after an unanswered SYN. This file does that for a client with one leg.

// connectingLeg is a leg whose re-encryptor has begun to connect to its server.
type connectingLeg struct {
	server uint16
	done   <-chan struct{} // closed when the attempt has succeeded or failed; nil if another worker makes the attempt
}

// announceLeg tells the client's goroutine about a leg, if that goroutine is still waiting for its first one.
func (c *clientInfo) announceLeg(leg connectingLeg) {
	select {
	case c.firstLeg <- leg:
	default:
	}
}

// redialIfDown waits until the first leg of plane has reached its server or has failed. If that server goes down first, redialIfDown
// replaces plane by a new connection. That is safe for every protocol, because no byte has been relayed yet.
func redialIfDown(
	ctx context.Context, service termination.Service, client termination.Client, plane *net.TCPConn, firstLeg <-chan connectingLeg,
) (*net.TCPConn, error) {
	var leg connectingLeg
	select {
	case leg = <-firstLeg:
	case <-time.After(connectTimeout): // the data plane has dropped the leg before a re-encryptor has read its header
	case <-ctx.Done():
	}
	if leg.done == nil || !goesDownWhileConnecting(ctx, service, leg) {
		return plane, nil
	}
	termination.Reset(plane)
	ctx, cancel := context.WithTimeout(ctx, connectTimeout) // the login timeout has ended with Admit
	defer cancel()
	return dialPlane(ctx, service, client)
}

func goesDownWhileConnecting(ctx context.Context, service termination.Service, leg connectingLeg) bool {
	for {
		_, changed := service.Servers()
		if termination.IsAvoided(service, leg.server) {
			return true
		}
		select {
		case <-changed:
		case <-leg.done:
			return false
		case <-ctx.Done():
			return false
		}
	}
}
