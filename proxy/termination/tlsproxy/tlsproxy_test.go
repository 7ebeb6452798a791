package tlsproxy

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/e2e/harness/rig/content"
	"sttcp/proxy/protocol"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/keys"
	"sttcp/proxy/types/conn"
)

func noise(size int) []byte {
	data, _ := io.ReadAll(content.Content{Seed: uint64(size), Size: int64(size)}.Reader())
	return data
}

func (f *fixture) wantReset(err error) {
	f.Helper()
	if !errors.Is(err, unix.ECONNRESET) {
		f.Fatalf("got %v, want a reset", err)
	}
}

func withPlainServers(k *keys.TLS) { k.ServerCAs = nil }

func TestDataAndHalfClose(t *testing.T) {
	random := labtest.Rand(t)
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		for _, how := range []closeKind{byCloseNotify, byFIN} {
			b, config := newFixture(t, withPlainServers), www.Client()
			config.MaxVersion = version
			c := b.connect(config)
			for range 10 {
				b.pass(c.client, c.plane, noise(1+random.IntN(3*chunkSize)))
				b.pass(c.plane, c.client, noise(1+random.IntN(3*chunkSize)))
			}
			b.Must(c.client.end(how))
			_, err := io.ReadAll(c.plane)
			b.Must(err)
			b.pass(c.plane, c.client, noise(chunkSize))
			b.Must(c.plane.Close())
			if _, got, err := c.client.rest(); got != byCloseNotify || err != nil {
				t.Errorf("the client has got no close_notify: %v", err)
			}
			b.wantEnd(c, conn.EndClosed)
		}
	}
}

// TestLastDataPrecedeReset resets the data plane's connection while the client's window is closed.
func TestLastDataPrecedeReset(t *testing.T) {
	b := newFixture(t, nil)
	c := b.connect(www.Client())
	b.Must(c.inner[0].SetWriteBuffer(1 << 20))
	data := noise(256 << 10)
	_, err := c.plane.Write(data)
	b.Must(err)
	newSocket(c.plane, hang).awaitDelivery()
	termination.Reset(c.plane)
	b.Until("the handler to read the RST", func() (err error) {
		newSocket(c.inner[1], 0).raw.Control(func(fd uintptr) {
			state := []unix.PollFd{{Fd: int32(fd)}}
			if unix.Poll(state, 0); state[0].Revents != unix.POLLHUP {
				err = errors.New("it has not")
			}
		})
		return err
	})
	got, _, err := c.client.rest()
	if b.wantReset(err); !bytes.Equal(got, data) {
		t.Errorf("got %d of %d bytes", len(got), len(data))
	}
	b.wantEnd(c, conn.EndServerLost)
}

// TestResetIsNoEnd lets a write take the error of a RST.
func TestResetIsNoEnd(t *testing.T) {
	b := newFixture(t, nil)
	ours, theirs := b.pair()
	s := newSocket(theirs, hang)
	termination.Reset(ours)
	s.awaitHangUp()
	b.wantReset(s.send([]byte("x")))
	_, err := s.read()
	b.wantReset(err)
}

func TestClientFails(t *testing.T) {
	for name, fail := range map[string]func(*served){
		"reset":         func(c *served) { termination.Reset(c.client.tcp) },
		"half a record": func(c *served) { c.client.tcp.Write([]byte{23, 3, 3, 0, 99, 1}); c.client.tcp.CloseWrite() },
		"forged record": func(c *served) { c.client.tcp.Write(append([]byte{23, 3, 3, 0, 40}, noise(40)...)) },
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixture(t, nil)
			c := b.connect(www.Client())
			fail(c)
			_, err := io.ReadAll(c.plane)
			b.wantReset(err)
			b.wantEnd(c, conn.EndClientReset)
		})
	}
}

func TestClientVanishesAfterItsEnd(t *testing.T) {
	b := newFixture(t, nil)
	c := b.connect(www.Client())
	b.Must(c.client.CloseWrite())
	_, err := io.ReadAll(c.plane)
	b.Must(err)
	termination.Reset(c.client.tcp)
	b.wantEnd(c, conn.EndClientReset)
}

// TestServerHasLongGone has a client that neither reads nor closes. The handler must let go, and lose none of the response.
func TestServerHasLongGone(t *testing.T) {
	t.Parallel()
	b := newFixture(t, withPlainServers)
	b.handler.timeout = 5 * time.Millisecond // the first keep-alive takes a second
	c := b.connect(www.Client())
	b.Must(c.inner[0].SetWriteBuffer(1 << 20))
	newSocket(c.plane, 0).raw.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_LINGER2, 1) })
	b.Must(c.inner[1].SetKeepAliveConfig(net.KeepAliveConfig{Idle: time.Hour, Interval: time.Second}))
	data := noise(256 << 10)
	_, err := c.plane.Write(data)
	b.Must(errors.Join(err, c.plane.Close()))
	b.wantEnd(c, conn.EndServerLost)
	if got, how, err := c.client.rest(); !bytes.Equal(got, data) || how != byCloseNotify || err != nil {
		t.Errorf("got %d of %d bytes, ending %d, error %v", len(got), len(data), how, err)
	}
}

// fill writes until all buffers on the way are full, and returns the number of bytes.
func fill(conn *net.TCPConn) (total int) {
	for block := make([]byte, chunkSize); ; {
		conn.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
		n, _ := conn.Write(block)
		if total += n; n == 0 {
			return total
		}
	}
}

// TestStalledClient checks that a client may stop reading for any time, unless its connection has been reset.
func TestStalledClient(t *testing.T) {
	b := newFixture(t, nil)
	b.handler.timeout = 5 * time.Millisecond
	c := b.connect(www.Client())
	_, err := io.CopyN(io.Discard, c.client, int64(fill(c.plane)))
	b.Must(err)
	fill(c.plane)
	termination.Reset(c.plane)
	b.wantEnd(c, conn.EndServerLost)
}

func TestAbort(t *testing.T) {
	b := newFixture(t, nil)
	open, unfinished := b.connect(www.Client()), b.begin(www.Client())
	b.abort()
	b.wantEnd(open, conn.EndKilled)
	b.wantEnd(unfinished, conn.EndKilled)
	_, _, err := open.client.rest()
	b.wantReset(err)
	_, err = io.ReadAll(open.plane)
	b.wantReset(err)
}

// TestCrashResets closes the sockets as the kernel does when the worker dies.
func TestCrashResets(t *testing.T) {
	for side := range 2 {
		b := newFixture(t, nil)
		c := b.connect(www.Client())
		b.Must(c.inner[side].Close())
		_, err := io.ReadAll([]io.Reader{c.client, c.plane}[side])
		b.wantReset(err)
	}
}

func TestALPN(t *testing.T) {
	b := newFixture(t, nil)
	for want, offers := range map[string][][]string{
		"http/1.1": {{"h2", "http/1.1"}}, "postgresql": {{"postgresql"}}, "": {nil, {"imap"}, {"h2"}},
	} {
		for _, offer := range offers {
			config := www.Client()
			config.NextProtos = offer
			if got := b.connect(config).client.ConnectionState().NegotiatedProtocol; got != want {
				t.Errorf("offer %q: got %q, want %q", offer, got, want)
			}
		}
	}
}

func TestResumption(t *testing.T) {
	b, config := newFixture(t, nil), www.Client()
	config.ClientSessionCache, config.NextProtos = tls.NewLRUClientSessionCache(1), []string{"http/1.1"}
	for _, want := range []bool{false, true} {
		c := b.connect(config)
		if got := c.client.ConnectionState().DidResume; got != want {
			t.Errorf("resumed: %v, want %v", got, want)
		}
	}
}

func TestSNI(t *testing.T) {
	mail := cert.New("mail")
	b := newFixture(t, func(k *keys.TLS) { k.Certificates = append(k.Certificates, mail.Certificate) })
	b.connect(mail.Client())
	b.connect(www.Client())
	unknown := b.connect(&tls.Config{ServerName: "other", InsecureSkipVerify: true})
	if !unknown.client.ConnectionState().PeerCertificates[0].Equal(www.Leaf) {
		t.Error("an unknown name has not got the first certificate")
	}
}

func TestClientCertificates(t *testing.T) {
	alice, mallory := cert.New("alice"), cert.New("alice")
	for _, tt := range []struct {
		auth      tls.ClientAuthType
		presented tls.Certificate
		isServed  bool
	}{
		{tls.RequireAndVerifyClientCert, alice.Certificate, true},
		{tls.RequireAndVerifyClientCert, mallory.Certificate, false},
		{tls.RequireAndVerifyClientCert, tls.Certificate{}, false},
		{tls.VerifyClientCertIfGiven, mallory.Certificate, false},
		{tls.VerifyClientCertIfGiven, tls.Certificate{}, true},
	} {
		for _, offer := range [][]string{nil, {"http/1.1"}} { // these get different configurations
			b, config := newFixture(t, func(k *keys.TLS) { k.ClientAuth, k.ClientCAs = tt.auth, alice.Pool() }), www.Client()
			config.NextProtos = offer
			config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &tt.presented, nil }
			if tt.isServed {
				b.connect(config)
				continue
			}
			c := b.begin(config)
			c.client.Write([]byte("?"))
			if b.wantEnd(c, conn.EndHandshakeFailed); len(b.dialed) == 0 {
				t.Error("the data plane has heard of a refused client")
			}
		}
	}
}

var stranger = conn.RealClient{From: netip.MustParseAddrPort("[fd08::1]:40000"), To: netip.MustParseAddrPort("[fd09::100]:443")}

func TestFalseServer(t *testing.T) {
	mail := cert.New("mail")
	for name, tt := range map[string]struct{ trusted, presented cert.Cert }{
		"authority": {www, cert.New("www")},
		"name":      {mail, mail},
	} {
		b := newFixture(t, func(k *keys.TLS) { k.ServerCAs = tt.trusted.Pool() })
		leg, server := b.reencryptor(stranger, tt.presented)
		_, err := leg.Write([]byte("secret"))
		b.Must(err)
		if n, err := server.Read(make([]byte, 9)); n > 0 || err == nil {
			t.Errorf("false %s: the server has got the request", name)
		}
		_, err = io.ReadAll(leg)
		b.wantReset(err)
	}
}

// TestEndingsPassThePlane checks that the client and the server each see the other's way to end.
func TestEndingsPassThePlane(t *testing.T) {
	for _, how := range []closeKind{byCloseNotify, byFIN} {
		b := newFixture(t, nil)
		c := b.connect(www.Client())
		leg, server := b.reencryptor(c.realClient, www)
		b.pass(leg, server, []byte("?"))
		for _, way := range []struct {
			from    *peer
			in, out *net.TCPConn
			to      *peer
		}{{c.client, c.plane, leg, server}, {server, leg, c.plane, c.client}} {
			b.Must(way.from.end(how))
			_, err := io.ReadAll(way.in)
			b.Must(errors.Join(err, way.out.CloseWrite()))
			if _, got, err := way.to.rest(); got != how || err != nil {
				t.Errorf("ending %d has become %d: %v", how, got, err)
			}
		}
		b.wantEnd(c, conn.EndClosed)
	}
}

// TestDroppedLegDoesNotVouch lets a server leave in order. Its successor's leg is in another worker.
func TestDroppedLegDoesNotVouch(t *testing.T) {
	b := newFixture(t, nil)
	c := b.connect(www.Client())
	leg, server := b.reencryptor(c.realClient, www)
	b.pass(server, leg, []byte("!"))
	b.Must(server.end(byCloseNotify))
	_, err := io.ReadAll(leg)
	b.Must(err)
	termination.Reset(leg)
	b.reencryptors.Wait()
	b.Must(c.plane.CloseWrite())
	if _, how, err := c.client.rest(); how != byFIN || err != nil {
		t.Errorf("ending %d, error %v", how, err)
	}
}

func TestEndingOfTwoServers(t *testing.T) {
	e := newCloseTracker()
	e.recordServer(&socket{}, byFIN, 400) // it has crashed
	e.recordServer(&socket{}, byCloseNotify, 1000)
	for length, want := range map[int64]closeKind{400: byFIN, 1000: byCloseNotify, 997: byCloseNotify} {
		if got := e.forClient(length); got != want {
			t.Errorf("after %d bytes: ending %d, want %d", length, got, want)
		}
	}
}

// The re-encryptors could not tell two such clients apart.
func TestSecondClientWithTheSameHeaderIsRefused(t *testing.T) {
	b := newFixture(t, nil)
	b.announced = conn.RealClient{From: stranger.From, To: stranger.To, Announced: stranger.To}
	first := b.connect(www.Client())
	second := b.begin(www.Client())
	_ = second.client.Handshake() // the reset may come before its end
	b.wantEnd(second, conn.EndHandshakeFailed)
	b.pass(first.client, first.plane, []byte("?"))
}

func FuzzReadRealClient(f *testing.F) {
	f.Add(protocol.ClientHeader(configs.ProxyV2, stranger.From, stranger.To))
	f.Add([]byte("\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00")) // LOCAL
	f.Fuzz(func(t *testing.T, data []byte) {
		if realClient, err := readRealClient(bytes.NewReader(data)); err == nil && !realClient.From.IsValid() {
			t.Errorf("got %v", realClient)
		}
	})
}

// FuzzRecordCutter checks that the cuts lose no byte, and include each end of a record however the input is divided.
func FuzzRecordCutter(f *testing.F) {
	f.Add([]byte{0, 1, 200, 7}, uint8(2))
	f.Fuzz(func(t *testing.T, lengths []byte, piece uint8) {
		var stream []byte
		ends := map[int]bool{}
		for _, length := range lengths {
			stream = append(append(stream, 23, 3, 3, 0, length), make([]byte, length)...)
			ends[len(stream)] = true
		}
		var r recordSplitter
		for at := 0; at < len(stream); delete(ends, at) {
			n := len(r.cut(stream[at:min(at+1+int(piece), len(stream))]))
			if at += n; n == 0 {
				t.Fatalf("no progress at %d", at)
			}
		}
		if len(ends) > 0 {
			t.Errorf("no cuts at %v", ends)
		}
	})
}

// A send that has had to wait must not leave its deadline to the next one.
func TestSendAfterWait(t *testing.T) {
	b := newFixture(t, withPlainServers)
	ours, theirs := b.pair()
	s, data := newSocket(ours, time.Millisecond), []byte("data")
	b.Must(s.sendPatiently(data))
	<-time.After(10 * s.timeout) // a longer time only makes the test sharper
	b.Must(s.send(data))
	_, err := io.ReadFull(theirs, make([]byte, 2*len(data)))
	b.Must(err)
}

// TestFirstLegInAnotherWorker has a client with one leg, which waits for its re-encryptor. After a reload, that runs in the next worker.
func TestFirstLegInAnotherWorker(t *testing.T) {
	b := newFixture(t, nil)
	b.legs = 1
	c := b.begin(www.Client())
	b.Must(c.client.Handshake())
	for exists := false; !exists; time.Sleep(time.Millisecond) {
		b.Must(b.Ctx.Err())
		_, exists = b.handler.HelloOf(c.realClient)
	}
	b.Must(c.plane.SetDeadline(time.Now().Add(connectTimeout / 2)))
	b.pass(c.client, c.plane, []byte("?"))
	b.abort()
	b.wantEnd(c, conn.EndKilled)
}
