package health

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/proxy/protocol"
	"sttcp/proxy/servers"
)

// TestTLS checks a server that expects a PROXY header, then TLS, then a request.
func TestTLS(t *testing.T) {
	trusted := cert.New("www")
	for name, tt := range map[string]struct {
		presented cert.Cert
		send      string
		expect    *regexp.Regexp
		want      servers.CheckResult
	}{
		"handshake":                  {trusted, "", nil, servers.Accepted},
		"request":                    {trusted, "ping", regexp.MustCompile("^ping"), servers.Answered},
		"false certificate":          {cert.New("www"), "", nil, servers.Silent},
		"request, false certificate": {cert.New("www"), "ping", regexp.MustCompile("^ping"), servers.Silent},
	} {
		addr, _ := serve(t, "127.0.0.1:0", func(c net.Conn) {
			protocol.ReadHeader(c)
			encrypted := tls.Server(c, tt.presented.Server())
			io.Copy(encrypted, encrypted)
		})
		_, err := check(t.Context(), Config{Timeout: patient, Header: configs.ProxyV1, TLS: trusted.Client(), Send: tt.send, Expect: tt.expect}, addr)
		got := classify(Result{Err: err, Answered: err == nil && tt.expect != nil})
		if mustFail := tt.want == servers.Silent; got != tt.want || mustFail != (err != nil) {
			t.Errorf("%s: result %v, error %v", name, got, err)
		}
	}
}

// The error of a check reaches operators' terminals, and package x509 lists a false certificate's names in it.
func TestCertificateCannotForgeOutput(t *testing.T) {
	forged := cert.New("a\x1b[2J\nok" + strings.Repeat("a", 5000))
	addr, _ := serve(t, "127.0.0.1:0", func(c net.Conn) { tls.Server(c, forged.Server()).Handshake() })
	_, err := check(t.Context(), Config{Timeout: patient, TLS: cert.New("www").Client()}, addr)
	if text := fmt.Sprint(err); !strings.Contains(text, `valid for a\x1b[2J\nok`) || len(text) > 1000 {
		t.Errorf("the error has %d bytes: %.100q", len(text), text)
	}
}

func TestPanicEndsWatchedConnection(t *testing.T) {
	labtest.ContainPanics(t, 1)
	trusted := cert.New("www")
	addr, _ := serve(t, "127.0.0.1:0", func(c net.Conn) { tls.Server(c, trusted.Server()).Handshake() })
	c, err := net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(addr))
	if err != nil {
		t.Fatal(err)
	}
	w := newFixture(configs.Service{Stateful: true}, 0, false).Watch(0)
	w.monitorFuncs.TLS = trusted.Client()
	w.monitorFuncs.TLS.VerifyConnection = func(tls.ConnectionState) error { panic("a defect") }
	ends := make(chan sentinelClose, 1)
	w.awaitEnd(t.Context(), c, ends)
	if end := <-ends; end.conn != c {
		t.Errorf("the watch gets %+v", end)
	}
}
