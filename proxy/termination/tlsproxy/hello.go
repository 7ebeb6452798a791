package tlsproxy

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
)

// helloKey is a key in a handshake's context. Its value is the **tls.ClientHelloInfo to which recordHello writes.
type helloKey struct{}

// recordHello passes a client's hello to the shakeHands call that is reading it.
func recordHello(hello *tls.ClientHelloInfo) {
	if recorded, isWanted := hello.Context().Value(helloKey{}).(**tls.ClientHelloInfo); isWanted {
		*recorded = hello
	}
}

// shakeHands completes a handshake. If the peer is a client, shakeHands returns its hello, and a negotiation error lists what
// the client offered.
func shakeHands(ctx context.Context, conn *tls.Conn) (hello *tls.ClientHelloInfo, err error) {
	err = onOwnStack(func() error { return conn.HandshakeContext(context.WithValue(ctx, helloKey{}, &hello)) })
	if err == nil || hello == nil || conn.ConnectionState().CipherSuite != 0 {
		return hello, err
	}
	problem, _, _ := strings.Cut(err.Error(), ";") // the rest lists the cipher suites by their numbers
	return hello, fmt.Errorf("%.100s; tls.legacy_algorithms and tls.min_version can admit older clients; this client offers %s with %s",
		problem, names(hello.SupportedVersions, tls.VersionName), names(hello.CipherSuites, tls.CipherSuiteName))
}

// maxNames limits how many of a client's offered versions or cipher suites are logged.
const maxNames = 32

func names(ids []uint16, nameOf func(uint16) string) string {
	var all []string
	for _, id := range ids[:min(len(ids), maxNames)] {
		all = append(all, nameOf(id))
	}
	return strings.Join(all, ",")
}

// sessionTicket is the type of the extension with which a pre-1.3 TLS client signals support for tickets (RFC 5077, 3.2).
const sessionTicket = 35

// CanResume reports whether the client of a connection from Accept could resume its session. crypto/tls resumes sessions only
// with tickets, but before TLS 1.3 many clients use session IDs instead.
func CanResume(conn *tls.Conn, hello *tls.ClientHelloInfo) bool {
	return conn.ConnectionState().Version >= tls.VersionTLS13 || slices.Contains(hello.Extensions, sessionTicket)
}
