package health

import (
	"crypto/tls"
	"io"
	"net"
	"regexp"
	"testing"

	"sttcp/e2e/rig/cert"
	"sttcp/proxy/servers"
)

// TestTLS checks a server that expects a PROXY header, then TLS, then a request.
func TestTLS(t *testing.T) {
	const header = "PROXY UNKNOWN\r\n"
	trusted := cert.New("www")
	for name, tt := range map[string]struct {
		presented cert.Cert
		send      string
		expect    *regexp.Regexp
		want      servers.Result
	}{
		"handshake":                  {trusted, "", nil, servers.Accepted},
		"request":                    {trusted, "ping", regexp.MustCompile("^ping"), servers.Answered},
		"false certificate":          {cert.New("www"), "", nil, servers.Silent},
		"request, false certificate": {cert.New("www"), "ping", regexp.MustCompile("^ping"), servers.Silent},
	} {
		addr, _ := serve(t, "127.0.0.1:0", func(c net.Conn) {
			io.CopyN(io.Discard, c, int64(len(header)))
			encrypted := tls.Server(c, tt.presented.Server())
			io.Copy(encrypted, encrypted)
		})
		_, err := check(t.Context(), Config{Timeout: patient, Header: header, TLS: trusted.Client(), Send: tt.send, Expect: tt.expect}, addr)
		got := classify(Result{Err: err, Answered: err == nil && tt.expect != nil})
		if mustFail := tt.want == servers.Silent; got != tt.want || mustFail != (err != nil) {
			t.Errorf("%s: result %v, error %v", name, got, err)
		}
	}
}
