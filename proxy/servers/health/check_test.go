package health

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/support/panics"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// patient is a timeout that a successful check does not reach, even if the machine is busy.
const patient = 10 * time.Second

// serve starts a server that handles one connection after another.
func serve(t *testing.T, at string, handle func(net.Conn)) (addr netip.AddrPort, stop func()) {
	t.Helper()
	l, err := net.Listen("tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			if handle != nil {
				handle(c)
			}
			c.Close()
		}
	}()
	stop = func() { l.Close(); <-ended }
	t.Cleanup(stop)
	return l.Addr().(*net.TCPAddr).AddrPort(), stop
}

func TestRefused(t *testing.T) {
	addr, stop := serve(t, "127.0.0.1:0", nil)
	stop()
	if err := Port(t.Context(), Path{To: addr}, patient); !errors.Is(err, unix.ECONNREFUSED) || !strings.HasPrefix(err.Error(), "connect: ") {
		t.Errorf("got %v", err)
	}
}

func TestConversation(t *testing.T) {
	for _, tt := range []struct {
		name, send, expect string
		answer             func(in *bufio.Reader, c net.Conn)
		want               string // text that the check must capture, or part of its error
	}{
		{"question", "PING\r\n", `^\+(PONG)\r\n`, func(in *bufio.Reader, c net.Conn) {
			if line, _ := in.ReadString('\n'); line == "PING\r\n" {
				io.WriteString(c, "+PONG\r\n")
			}
		}, "PONG"},
		{"banner", "", `^220 `, func(_ *bufio.Reader, c net.Conn) { io.WriteString(c, "220 ready") }, ""},
		{"question only", "hello", ``, func(in *bufio.Reader, _ net.Conn) { in.ReadByte() }, ""},
		{"other response", "", `^220 `, func(_ *bufio.Reader, c net.Conn) { io.WriteString(c, "500 no") }, `no match in 6 bytes: EOF`},
		{"no response", "", `x`, func(*bufio.Reader, net.Conn) {}, `no match in 0 bytes: EOF`},
		{"reset", "", `x`, func(_ *bufio.Reader, c net.Conn) { c.(*net.TCPConn).SetLinger(0) }, "connection reset by peer"},
		{"at the bound", "", `x$`, func(_ *bufio.Reader, c net.Conn) { io.WriteString(c, strings.Repeat("y", maxResponse-1)+"x") }, ""},
		{"beyond the bound", "", `x`, func(_ *bufio.Reader, c net.Conn) { io.WriteString(c, strings.Repeat("y", maxResponse)+"x") }, "no match in the first 16384 bytes"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			addr, _ := serve(t, "[::1]:0", func(c net.Conn) {
				c.SetDeadline(time.Now().Add(patient))
				tt.answer(bufio.NewReader(c), c)
			})
			cfg := Config{Timeout: patient, Send: tt.send}
			if tt.expect != "" {
				cfg.Expect = regexp.MustCompile(tt.expect)
			}
			got, err := check(t.Context(), cfg, addr)
			if err != nil {
				got = err.Error()
			}
			if !strings.Contains(got, tt.want) || (tt.want == "") != (got == "") {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

// TestCheckEndsWithContext checks that a check ends when its context ends, even while it waits for a response.
func TestCheckEndsWithContext(t *testing.T) {
	connected := make(chan struct{})
	addr, _ := serve(t, "127.0.0.1:0", func(c net.Conn) {
		c.Read(make([]byte, 1))
		close(connected)
		io.Copy(io.Discard, c)
	})
	ctx, cancel := context.WithCancel(t.Context())
	go func() { <-connected; cancel() }()
	if _, err := check(ctx, Config{Timeout: time.Hour, Send: "x", Expect: regexp.MustCompile("x")}, addr); err == nil || !strings.HasPrefix(err.Error(), "expect: ") {
		t.Errorf("got %v", err)
	}
}

func TestPanicFailsOneCheck(t *testing.T) {
	labtest.ContainPanics(t, 1)
	addr, _ := serve(t, "127.0.0.1:0", func(c net.Conn) { io.WriteString(c, "hello") })
	defective := new(regexp.Regexp)
	if _, err := check(t.Context(), Config{Timeout: time.Hour, Expect: defective}, addr); !errors.Is(err, panics.ErrContained) {
		t.Errorf("got %v", err)
	}
}

// TestLeavesNothing checks that the server's program does not see checks without a request.
func TestLeavesNothing(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	calls := 0
	control := func(string, string, syscall.RawConn) error { calls++; return nil }
	for range 20 {
		if _, err := check(t.Context(), Config{Timeout: patient, Dialer: net.Dialer{Control: control}}, l.Addr().(*net.TCPAddr).AddrPort()); err != nil {
			t.Error(err)
		}
	}
	seen := 0
	for l.(*net.TCPListener).SetDeadline(time.Now().Add(100 * ms)); ; seen++ {
		c, err := l.Accept()
		if err != nil {
			break
		}
		c.Close()
	}
	if seen > 10 || calls != 20 { // the kernel completes a handshake if this daemon is slow
		t.Errorf("the server saw %d of 20 checks; control was called %d times", seen, calls)
	}
}

// A server can repeat the password of a check anywhere in its response.
func TestErrorHasNoResponse(t *testing.T) {
	const head = "HTTP/1.1 200 OK\r\n"
	for _, response := range []string{
		"secret\r\n", "HTTP/1.1 secret\r\n", head + "secret\r\n\r\n", head + "Content-Length: secret\r\n\r\n", head + "\r\nsecret",
		head + "Transfer-Encoding: chunked\r\n\r\n0\r\nsecret\r\n\r\n", "HTTP/1.1 503 secret\r\n\r\n", strings.Repeat("secret", maxResponse),
	} {
		for _, request := range []*configs.HTTPCheck{nil, {Method: "GET", Path: "/", Status: "200"}} {
			conn := struct {
				io.Reader
				io.Writer
			}{strings.NewReader(response), io.Discard}
			_, err := sendAndExpect(conn, Config{HTTP: request, Expect: regexp.MustCompile("welcome")})
			if !errors.Is(err, errWrongResponse) || strings.Contains(err.Error(), "secret") {
				t.Errorf("%.60q: %v", response, err)
			}
		}
	}
}
