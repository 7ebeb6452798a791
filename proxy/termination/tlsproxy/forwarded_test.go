package tlsproxy

import (
	"errors"
	"io"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

const postLine = "POST / HTTP/1.1\r\n"

func stampedFor(client string) string {
	return postLine + "X-Forwarded-For: " + client + "\r\nX-Forwarded-Proto: https\r\n"
}

// request sends bytes from the client, and expects other bytes at the servers.
func (f *fixture) request(c *served, sent, want string) {
	f.Helper()
	_, err := io.WriteString(c.client, sent)
	f.Must(err)
	got := make([]byte, len(want))
	if _, err := io.ReadFull(c.plane, got); err != nil || string(got) != want {
		f.Fatalf("the servers have got %q and %v, want %q", got, err, want)
	}
}

func TestWhoseHeadersAreKept(t *testing.T) {
	const sent = postLine + "X-Forwarded-For: 192.0.2.6\r\n\r\n"
	for _, tt := range []struct{ announced, alpn, want string }{
		{"10.0.0.1:5", "http/1.1", sent},
		{"10.0.0.2:5", "http/1.1", stampedFor("10.0.0.2") + "\r\n"},
		{"10.0.0.2:5", configs.HTTP2, sent},
	} {
		b := newFixture(t, nil)
		b.announced = conn.RealClient{From: netip.MustParseAddrPort(tt.announced)}
		config := www.Client()
		config.NextProtos = []string{tt.alpn}
		b.handler = New(b.handler.service, b.handler.keys, configs.TLSOptions{
			ALPN: config.NextProtos, SetsForwarded: true, KeepForwarded: configs.TrustedProxies{netip.MustParsePrefix("10.0.0.1/32")},
		})
		b.request(b.begin(config), sent, tt.want)
	}
}

// TestRefusal lets a client send a request or its head, and then a bare LF. The servers respond before or after that.
func TestRefusal(t *testing.T) {
	const (
		chunked  = "Transfer-Encoding: chunked\r\n\r\n"
		ok, last = "HTTP/1.1 204 OK\r\n\r\n", "HTTP/1.1 204 OK\r\nConnection: close\r\n\r\n"
	)
	for name, tt := range map[string]struct {
		head, before, after, want string
		wantErr                   error
	}{
		"within a head":            {want: badRequest},
		"within a body":            {head: chunked, want: badRequest},
		"after 100 Continue":       {head: chunked, before: "HTTP/1.1 100 Continue\r\n\r\n", want: badRequest},
		"behind an open request":   {head: "\r\n", after: ok, want: badRequest},
		"behind the last response": {head: "\r\n", after: last},
		"answered early":           {head: chunked, before: ok},
		"within its response":      {head: chunked, before: "HTTP/1.1 200 OK\r\n\r\na part", wantErr: unix.ECONNRESET},
		"after an unrequested 101": {head: "\r\n", before: "HTTP/1.1 101 x\r\n\r\n", wantErr: unix.ECONNRESET},
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixture(t, nil)
			b.handler.options.SetsForwarded = true
			c := b.begin(www.Client())
			if tt.after != "" { // the LF comes with the request, so the gateway has it before the response
				b.request(c, postLine+tt.head+"\n", stampedFor("127.0.0.1")+tt.head)
				b.pass(c.plane, c.client, []byte(tt.after))
			} else {
				b.request(c, postLine+tt.head, stampedFor("127.0.0.1")+tt.head)
				b.pass(c.plane, c.client, []byte(tt.before))
				b.request(c, "\n", "")
			}
			if rest, _, err := c.client.rest(); string(rest) != tt.want || !errors.Is(err, tt.wantErr) {
				t.Errorf("the client has got %q and %v", rest, err)
			}
			if rest, err := io.ReadAll(c.plane); len(rest) > 0 || !errors.Is(err, unix.ECONNRESET) {
				t.Errorf("the servers have got %q and %v, want only a reset", rest, err)
			}
			b.wantEnd(c, conn.EndBadRequest)
		})
	}
}
