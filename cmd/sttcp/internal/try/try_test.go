package try

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"sttcp/cmd/sttcp/internal/explain"
	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
)

func listen(t *testing.T) *net.TCPListener {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return listener
}

// startServers starts two servers, which call respond after the first byte of a client. So they ignore probes.
func startServers(t *testing.T, respond func(side int, c net.Conn)) explain.Service {
	service := explain.Service{Name: "app", Protocol: configs.ProtocolAuto}
	for side := range service.Servers {
		listener := listen(t)
		service.Servers[side] = explain.Server{Name: listener.Addr().String(), Host: "127.0.0.1", Port: listener.Addr().(*net.TCPAddr).AddrPort().Port()}
		go func() {
			for c, err := listener.Accept(); err == nil; c, err = listener.Accept() {
				if _, err := c.Read(make([]byte, 1)); err == nil {
					respond(side, c)
				}
				c.Close()
			}
		}()
	}
	return service
}

// run lets one client use the servers, and checks the verdict. The trial ends when use returns, even if the connection is open.
func run(t *testing.T, want explain.Verdict, respond func(side int, c net.Conn), use func(c *net.TCPConn)) {
	proxy, err := New(t.Context(), startServers(t, respond), "", io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	listener := listen(t)
	client, err := net.DialTCP("tcp", nil, listener.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	client.SetDeadline(time.Now().Add(10 * time.Minute))
	ctx, stop := context.WithCancel(t.Context())
	go func() {
		defer stop()
		client.Write([]byte("?"))
		use(client)
	}()
	if report, verdict := proxy.Serve(ctx, listener).Report(false); verdict != want {
		t.Errorf("want %q:\n%s", want, report)
	}
}

func randomBlock(seed byte) []byte {
	block := make([]byte, 1e6)
	rand.NewChaCha8([32]byte{seed}).Read(block)
	return block
}

func TestLongResponseNeedsLittleMemory(t *testing.T) {
	if !labtest.Full() {
		t.Skip("it moves 30 GB; set STTCP_FULL=1")
	}
	const limit, blocks = 64 << 20, 10_000
	for name, c := range map[string]struct {
		backup []byte
		want   explain.Verdict
	}{"equal": {randomBlock(0), explain.Works}, "different": {randomBlock(1), explain.Unsure}, "closed": {nil, explain.CannotWork}} {
		t.Run(name, func(t *testing.T) {
			sent := [2][]byte{randomBlock(0), c.backup}
			var peak uint64
			run(t, c.want, func(side int, c net.Conn) {
				for range blocks {
					c.Write(sent[side])
				}
			}, func(c *net.TCPConn) {
				got := make([]byte, len(sent[0]))
				for i := 1; i <= blocks; i++ {
					if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, sent[0]) {
						t.Errorf("block %d is wrong: %v", i, err)
						return
					}
					if i%100 == 0 {
						peak = max(peak, liveHeap())
					}
				}
			})
			if t.Logf("%d MB took a heap of %d MiB", blocks, peak>>20); peak > limit {
				t.Fail()
			}
		})
	}
}

func liveHeap() uint64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc
}

func TestUploadWithHalfClose(t *testing.T) {
	sent := bytes.Repeat(randomBlock(0), 20)
	run(t, explain.Works, func(_ int, c net.Conn) { io.Copy(c, c) }, func(c *net.TCPConn) {
		go func() {
			c.Write(sent)
			c.CloseWrite()
		}()
		if got, err := io.ReadAll(c); err != nil || !bytes.Equal(got, sent) {
			t.Errorf("the echo has %d bytes: %v", len(got), err)
		}
	})
}

// uploadUntilBlocked sends bytes until the proxy has accepted none for long enough to blame a backup, and then closes its side.
func uploadUntilBlocked(c *net.TCPConn) {
	block := randomBlock(0)
	for n := 1; n > 0; {
		c.SetWriteDeadline(time.Now().Add(linger + time.Second))
		n, _ = c.Write(block)
	}
	c.CloseWrite()
}

// TestResponseToBlockedUpload has servers that respond, at different times, while they keep an upload waiting.
func TestResponseToBlockedUpload(t *testing.T) {
	t.Parallel()
	run(t, explain.Works, func(side int, c net.Conn) {
		for range 2 {
			time.Sleep(700*time.Millisecond + time.Duration(side)*100*time.Millisecond) // the servers' work
			io.WriteString(c, "making room\n")
		}
		io.Copy(io.Discard, c)
	}, func(c *net.TCPConn) {
		c.Write(bytes.Repeat(randomBlock(0), 20))
		c.CloseWrite()
		io.Copy(io.Discard, c)
	})
}

func TestBackupStopsReading(t *testing.T) {
	t.Parallel()
	blocked := make(chan struct{})
	run(t, explain.Unsure, func(side int, c net.Conn) {
		if side == 1 {
			<-blocked
		}
		io.Copy(io.Discard, c)
		io.WriteString(c, "stored\n")
	}, func(c *net.TCPConn) {
		uploadUntilBlocked(c)
		close(blocked)
		io.Copy(io.Discard, c)
	})
}

// The backup reads only after it has sent its response, and the client reads that response late.
func TestSlowClientBlocksBackup(t *testing.T) {
	t.Parallel()
	response := bytes.Repeat(randomBlock(0), 20)
	run(t, explain.Works, func(side int, c net.Conn) {
		c.(*net.TCPConn).SetWriteBuffer(readSize)
		if side == 0 {
			go io.Copy(io.Discard, c)
		}
		c.Write(response)
		io.Copy(io.Discard, c)
	}, func(c *net.TCPConn) {
		uploadUntilBlocked(c)
		io.Copy(io.Discard, c)
	})
}

// The backup reads only after it has sent its response, which takes longer than linger.
func TestLongResponseBlocksBackup(t *testing.T) {
	t.Parallel()
	run(t, explain.Works, func(side int, c net.Conn) {
		if side == 0 {
			go io.Copy(io.Discard, c)
		}
		for range 20 {
			time.Sleep(linger / 10)
			io.WriteString(c, "working\n")
		}
		io.Copy(io.Discard, c)
	}, func(c *net.TCPConn) {
		c.Write(bytes.Repeat(randomBlock(0), 20))
		c.CloseWrite()
		io.Copy(io.Discard, c)
	})
}

// Neither a client that gives a download up nor a client that stops reading makes the servers differ.
func TestUnfinishedDownload(t *testing.T) {
	block := randomBlock(0)
	endless := func(_ int, c net.Conn) {
		for err := error(nil); err == nil; {
			_, err = c.Write(block)
		}
	}
	for _, closes := range []bool{true, false} {
		run(t, explain.Works, endless, func(c *net.TCPConn) {
			if io.CopyN(io.Discard, c, 3e6); closes {
				c.Close()
			}
		})
	}
}

func TestOneServerIsRefused(t *testing.T) {
	service := startServers(t, nil)
	service.Servers[1] = service.Servers[0]
	if _, err := New(t.Context(), service, "", io.Discard); err == nil || !strings.Contains(err.Error(), "two different servers") {
		t.Error(err)
	}
}

// TestLegsHaveOneSourcePort has servers that name the client's port, as ident and SMTP's greetings can.
func TestLegsHaveOneSourcePort(t *testing.T) {
	greet := func(_ int, c net.Conn) { io.WriteString(c, "hello "+c.RemoteAddr().String()+"\n") }
	run(t, explain.Works, greet, func(c *net.TCPConn) { io.Copy(io.Discard, c) })
}
