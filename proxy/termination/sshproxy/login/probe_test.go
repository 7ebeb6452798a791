package login

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/proxy/termination/keys"
)

// TestProbeWaitsForItsPenalties has a server in Go, because Debian 12 has no OpenSSH with penalties.
func TestProbeWaitsForItsPenalties(t *testing.T) {
	t.Parallel()
	key, err := ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	if err != nil {
		t.Fatal(err)
	}
	const s = time.Second
	for _, c := range []struct {
		version string
		markers []string
		waits   []time.Duration
	}{
		{version: "SSH-2.0-OpenSSH_9.7p1"},
		{version: "SSH-2.0-dropbear_2025.88"},
		{version: "SSH-2.0-OpenSSH_9.8", waits: []time.Duration{10 * s, 10 * s, s}},
		{version: "SSH-2.0-OpenSSH_10.0p2 Debian-7", waits: []time.Duration{10 * s, 10 * s, s}},
		{version: "SSH-2.0-OpenSSH_10.0p2 Debian-7", markers: []string{exemptMarker}},
	} {
		config := &ssh.ServerConfig{ServerVersion: c.version, NoClientAuth: true}
		config.AddHostKey(key)
		config.NoClientAuthCallback = func(meta ssh.ConnMetadata) (*ssh.Permissions, error) {
			var next ssh.ServerAuthCallbacks
			next.PasswordCallback = func(ssh.ConnMetadata, []byte) (*ssh.Permissions, error) { return nil, errRefused }
			if !slices.Contains(c.markers, meta.User()) {
				next.PublicKeyCallback = func(ssh.ConnMetadata, ssh.PublicKey) (*ssh.Permissions, error) { return nil, errRefused }
			}
			return nil, &ssh.PartialSuccessError{Next: next}
		}
		var waits []time.Duration
		p := &prober{
			dial: serveOnLoopback(t, config), keys: &keys.SSH{LoginKey: key}, serverKeys: []ssh.PublicKey{key.PublicKey()},
			sleep: func(_ context.Context, d time.Duration) bool { waits = append(waits, d); return true },
		}
		report, err := p.run(t.Context())
		if err != nil || report.MayPenalise != (c.waits != nil) || !slices.Equal(waits, c.waits) {
			t.Errorf("%s with %q: %+v, %v, after the waits %v; want %v", c.version, c.markers, report, err, waits, c.waits)
		}
	}
}

// serveOnLoopback starts a server that admits nobody, and returns the function that connects to it.
func serveOnLoopback(t *testing.T, config *ssh.ServerConfig) func(context.Context) (net.Conn, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	t.Cleanup(func() { listener.Close() })
	serving.Go(func() {
		for {
			socket, err := listener.Accept()
			if err != nil {
				return
			}
			_, _, _, _ = ssh.NewServerConn(socket, config) // it fails, and closes the socket
		}
	})
	return func(context.Context) (net.Conn, error) { return net.Dial("tcp", listener.Addr().String()) }
}

func FuzzKeyExchangeInit(f *testing.F) {
	payload := ssh.Marshal(keyExchangeInit{KeyExchanges: []string{"a", "b"}})
	f.Add(slices.Concat([]byte("hello\r\nSSH-2.0-x\r\n"), []byte{0, 0, 0, byte(len(payload) + 1), 0}, payload))
	f.Fuzz(func(_ *testing.T, greeting []byte) {
		var offer keyExchangeInit
		if offer.parse(bytes.NewReader(greeting)) == nil {
			offer.names()
		}
	})
}
