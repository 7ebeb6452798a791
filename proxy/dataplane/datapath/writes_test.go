package datapath

import (
	"bufio"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"sttcp/proxy/protocol"
)

// The data plane counts the unsafe HTTP requests that both servers get, and no command of another protocol.
func TestDuplicateWrites(t *testing.T) {
	const ok, end = "HTTP/1.1 204 No Content\r\n\r\n", "\x00"
	exchanges := []struct {
		request, response string
		counts            bool
	}{
		{"GET /index.html HTTP/1.1\r\n\r\n", ok, false},
		{"POST /order HTTP/1.1\r\n\r\n", ok, true},
		{"PUT / HTTP/1.0\r\n\r\n", ok, true},
		{"HEAD / HTTP/1.1\r\n\r\n", ok, false},
		{"DELETE http://shop/order HTTP/1.1\r\n\r\n", ok, true},
		{"OPTIONS / HTTP/1.1\r\n\r\n", ok, false},
		{"TRACE / HTTP/1.1\r\n\r\n", ok, false},
		{"PROPFIND /dav HTTP/1.1\r\n\r\n", ok, false},
		{"REPORT /dav HTTP/1.1\r\n\r\n", ok, false},
		{"SEARCH /dav HTTP/1.1\r\n\r\n", ok, false},
		{"QUERY /orders HTTP/1.1\r\n\r\n", ok, false},
		{"PROPPATCH /dav HTTP/1.1\r\n\r\n", ok, true},
		{"PATCH /order HTTP/1.1\r\nExpect: 100-continue\r\n\r\n", "HTTP/1.1 100 Continue\r\n\r\n", true},
		{"the body of that request", ok, false},
		{"GET / HTTP/1.1\r\nContent-Length: 24\r\n\r\n|POST /order HTTP/1.1\r\n\r\n", ok, false},
		{"PROXY TCP4 10.0.0.1 10.0.0.2 1 80\r\n|GET / HTTP/1.1\r\n\r\n", ok, false},
		{"EHLO mail.example.org\r\n", "HTTP/1.1 400 Bad Request\r\n\r\n", false},
		{"SET /pages/index POST\r\n", "+OK\r\n", false},
		{"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\nPOST\r\n", "+OK\r\n", false},
		{"DELE /pub/old-file.txt\r\n", "250 Deleted\r\n", false},
		{"A1 DELETE /old/mailbox\r\n", "A1 OK\r\n", false},
		{"delete /pages/index\r\n", "DELETED\r\n", false},
		{"INVITE sip:bob@example.org SIP/2.0\r\n\r\n", "SIP/2.0 200 OK\r\n\r\n", false},
		{"SETUP /stream RTSP/1.0\r\n\r\n", "RTSP/1.0 200 OK\r\n\r\n", false},
		{"GET /after/these HTTP/1.1\r\n\r\n", ok, false},
	}
	l := newLab(t, true)
	l.startServers(t, func(c net.Conn) {
		requests := bufio.NewReader(c)
		for _, x := range exchanges {
			if _, err := requests.ReadString(end[0]); err != nil {
				return
			}
			_, _ = io.WriteString(c, x.response)
		}
	})
	d := l.open(t, nil)
	c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	var before uint64
	for _, x := range exchanges {
		for segment := range strings.SplitSeq(x.request+end, "|") {
			if _, err := io.WriteString(c, segment); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := io.ReadFull(c, make([]byte, len(x.response))); err != nil {
			t.Fatal(err)
		}
		counters, err := d.CounterReader.Counters()
		if err != nil {
			t.Fatal(err)
		}
		now := counters.Services[0].DuplicateWrites
		if counted := now - before; counted > 1 || (counted == 1) != x.counts {
			t.Errorf("%q has counted %d times", x.request, counted)
		}
		if strings.HasPrefix(x.response, "HTTP/") && protocol.IsWrite([]byte(x.request)) != x.counts {
			t.Errorf("protocol.IsWrite disagrees about %q", x.request)
		}
		before = now
	}
}
