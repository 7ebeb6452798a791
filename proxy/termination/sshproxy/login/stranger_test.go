package login

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"sttcp/proxy/termination"
)

// socketOnly is a termination.Client with nothing but its socket.
type socketOnly struct {
	termination.Client
	socket *net.TCPConn
}

func (o socketOnly) Conn() *net.TCPConn { return o.socket }

// TestKeyExchangeNeverWaitsToWrite has a peer that reads nothing.
func TestKeyExchangeNeverWaitsToWrite(t *testing.T) {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	socket, err := net.DialTCP("tcp", nil, listener.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	_ = socket.SetDeadline(time.Now().Add(time.Minute)) // it only ends a test that hangs
	stranger := &preAuthConn{Conn: socket, client: socketOnly{socket: socket}}
	for err == nil {
		_, err = stranger.Write(make([]byte, 1<<20))
	}
	if !errors.Is(err, errNoRoom) {
		t.Error(err)
	}
}

func TestRulesAboutAddresses(t *testing.T) {
	gateway := []netip.Addr{netip.MustParseAddr("10.9.0.100")}
	for text, isRefused := range map[string]bool{
		"Match Address 192.0.2.0/24\nForceCommand menu":  true,
		"Match User alice host=*.example\nPermitTTY yes": true,
		"AllowUsers bob alice@10.9.0.*":                  true,
		"AllowUsers bob\nMatch User alice\nPermitTTY no": false,
		markerLines(gateway, exemptMarker):               false,
	} {
		config, err := ReadSSHDConfig([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		err = config.checkAddressRules(gateway)
		if (err != nil) != isRefused || err != nil && !strings.Contains(err.Error(), "source: client") {
			t.Errorf("%q: %v", text, err)
		}
		if err := config.checkAddressRules(nil); err != nil {
			t.Errorf("%q with source: client: %v", text, err)
		}
	}
}
