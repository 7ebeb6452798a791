package login

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/crypto/ssh"

	"sttcp/proxy/front/keys"
)

// probeUser is the name of a user that does not exist.
const probeUser = "sttcp-doctor"

// Verdict is what Probe has found out about a server.
type Verdict uint8

// The verdicts.
const (
	// Unknown: Probe has failed.
	Unknown Verdict = iota
	// UnknownHostKey: the server presents none of the known host keys, so no client gets a leg there.
	UnknownHostKey
	// NoPublicKeys: the server offers no logins by public key, unless a Match block allows them for some users.
	NoPublicKeys
	// LinesMissing: the lines of SSHDLines are not in force for this login key and the probe's source address. The
	// server refuses the login key, unless it has other lines with the same effect.
	LinesMissing
	// Ready: the host key is known. If the service has a login key, the lines of SSHDLines are in force.
	Ready
)

// Probe examines the server at an address without logging in. dial must connect to it from one of the sources of
// SSHDLines. Probe connects up to twice, and asks for the methods of users that do not exist. The error explains the
// verdicts Unknown and UnknownHostKey, and is nil with the others.
func Probe(ctx context.Context, dial func(context.Context) (net.Conn, error), server netip.AddrPort, keys *keys.SSH) (Verdict, error) {
	hostKeys := keys.ServerKeys(server)
	usual, err := listMethods(ctx, dial, clientConfig(probeUser, hostKeys))
	switch {
	case isUnknownHostKey(err):
		return UnknownHostKey, err
	case err != nil:
		return Unknown, err
	case keys.LoginKey == nil:
		return Ready, nil
	case !slices.Contains(usual, methodPublicKey):
		return NoPublicKeys, nil
	}
	marked, err := listMethods(ctx, dial, clientConfig(markerUser(keys.LoginKey.PublicKey()), hostKeys))
	switch {
	case err != nil:
		return Unknown, err
	case slices.Contains(marked, methodPublicKey):
		return LinesMissing, nil
	default:
		return Ready, nil
	}
}

// listMethods returns the methods that a server offers for a user.
func listMethods(ctx context.Context, dial func(context.Context) (net.Conn, error), config *ssh.ClientConfig) ([]string, error) {
	socket, err := dial(ctx)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { _ = socket.Close() })()

	var methods []string
	errListed := errors.New("methods are listed")
	config.AuthCallback = func(state *ssh.ClientAuthContext) (ssh.AuthMethod, error) {
		methods = state.AllowedMethods
		return nil, errListed
	}
	if _, err := handshake(socket, config); err != nil && !errors.Is(err, errListed) {
		return nil, fmt.Errorf("ask for the methods of a login: %w", err)
	}
	return methods, nil
}
