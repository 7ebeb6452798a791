package termination

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// floodTime is the length of a flood, and floodRate its new connections a second: several times what two processors can sign.
const floodTime, floodRate = 10 * time.Second, 1200

// TestHandshakeFloods repeats the first flight of a handshake with RSA-4096. It compares the longest wait of an open connection
// with that behind HAProxy.
func TestHandshakeFloods(t *testing.T) {
	labtest.NeedTiming(t)
	w := &workerWorld{World: world.New(t, lab.Options{}, "g2", "client")}
	w.T = labtest.Limit(t, 3*world.Patience)
	w.Serve(world.TestServer(7))
	dir, haproxy := w.Lab.Dir, w.Lab.Host("g2")
	_, err := haproxy.Run(w.Ctx, "sh", "-ec", `cd `+dir+`; umask 077; ssh-keygen -q -t rsa -b 4096 -N '' -f host
		openssl req -x509 -newkey rsa:4096 -nodes -subj /CN=www -keyout key -out cert; cat cert key >www.pem`)
	w.Must(err)
	_, err = rig.StartHAProxyWith(w.Ctx, haproxy, fmt.Sprintf("listen tls\n  bind :443 ssl crt %s/www.pem\n  server s1 %v:7\n",
		dir, w.Lab.Host("s1").Addr4()), []int{7}, w.Lab.Host("s1"))
	w.Must(err)
	const calm = "\nlegs: 1\nhealth: {timeout: 5s}"
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "tls", Ports: "443", Servers: []string{"s1:7"}, Extra: fmt.Sprintf("tls: {cert: %s/www.pem, key: %[1]s/www.pem}", dir) + calm},
		{Name: "ssh", Ports: "22", Servers: []string{"s1:7"}, Extra: fmt.Sprintf("ssh: {host_keys: [%s/host]}", dir) + calm},
	}})
	var sources []netip.Addr
	for number := 130; number < 230; number++ {
		sources = append(sources, lab.IPv4(lab.LAN, number))
		w.Must(w.Lab.Host("client").IP("address add %v/24 dev eth0", lab.IPv4(lab.LAN, number)))
	}
	for _, from := range [][]netip.Addr{sources[:1], sources} {
		limit := 2 * w.endureFlood("HAProxy, TLS", haproxy.Addr4(), 443, clientHello(), from)
		for name, port := range map[string]uint16{"TLS": 443, "SSH": 22} {
			flight := map[string][]byte{"TLS": clientHello(), "SSH": sshFirstFlight()}[name]
			if longest := w.endureFlood("gateway, "+name, lab.VIP4, port, flight, from); longest > limit {
				t.Errorf("%s: the wait is more than twice that behind HAProxy", name)
			}
		}
	}
	if got := w.waitWorkers("accepting"); got.Restarts != 0 {
		t.Errorf("workers: %+v", got)
	}
}

// endureFlood returns the longest wait of an open connection at port 443. New clients must get in meanwhile.
func (w *workerWorld) endureFlood(name string, at netip.Addr, port uint16, flight []byte, sources []netip.Addr) time.Duration {
	connect := func() (*tls.Conn, error) {
		socket, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(at, 443))
		if err != nil {
			return nil, err
		}
		c := tls.Client(socket.TCPConn, &tls.Config{InsecureSkipVerify: true})
		_, err = io.WriteString(c, "echo\n")
		return c, errors.Join(err, c.SetDeadline(time.Now().Add(world.Patience)))
	}
	ask := func(c *tls.Conn) error {
		_, writeErr := c.Write([]byte{'x'})
		_, readErr := c.Read(make([]byte, 1))
		return errors.Join(writeErr, readErr)
	}
	open, err := connect()
	w.Must(errors.Join(err, ask(open)))
	defer open.Close()

	ctx, cancel := context.WithTimeout(w.Ctx, floodTime)
	defer cancel()
	// repeat returns the longest time that a step has taken.
	repeat := func(step func() error) (longest time.Duration, err error) {
		for ; ctx.Err() == nil && err == nil; time.Sleep(50 * time.Millisecond) {
			began := time.Now()
			err = step()
			longest = max(longest, time.Since(began))
		}
		return longest, err
	}
	var running sync.WaitGroup
	var sent atomic.Int64
	var ofNew time.Duration
	var newErr error
	running.Go(func() {
		_ = w.Lab.Host("client").Do(func() error { return flood(ctx, netip.AddrPortFrom(at, port), flight, sources, &sent) })
	})
	running.Go(func() {
		ofNew, newErr = repeat(func() error {
			c, err := connect()
			if err != nil {
				return err
			}
			return errors.Join(ask(c), c.Close())
		})
	})
	ofOpen, err := repeat(func() error { return ask(open) })
	running.Wait()
	w.Logf("%s, %d addresses, %d handshakes: the open connection has waited %v, a new client %v (%v)",
		name, len(sources), sent.Load(), ofOpen.Round(time.Millisecond), ofNew.Round(time.Millisecond), newErr)
	if w.Must(err); strings.HasPrefix(name, "gateway") {
		w.Must(newErr)
	}
	return ofOpen
}

// flood sends a flight on ever new connections, and keeps the latest ones open. It must run in the flooding host.
func flood(ctx context.Context, to netip.AddrPort, flight []byte, sources []netip.Addr, sent *atomic.Int64) error {
	const keptOpen = 1500
	var kept []net.Conn
	for began := time.Now(); ctx.Err() == nil; {
		if float64(sent.Load()) > floodRate*time.Since(began).Seconds() {
			time.Sleep(5 * time.Millisecond)
			continue
		}
		from := sources[sent.Add(1)%int64(len(sources))]
		dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0)), Timeout: 200 * time.Millisecond}
		if c, err := dialer.Dial("tcp", to.String()); err == nil {
			_, _ = c.Write(flight) // the gateway may have displaced it already
			kept = append(kept, c)
		}
		if len(kept) > keptOpen {
			_ = kept[0].Close()
			kept = kept[1:]
		}
	}
	for _, c := range kept {
		_ = c.Close()
	}
	return nil
}

// clientHello returns the first flight of TLS.
func clientHello() []byte {
	near, far := net.Pipe()
	defer far.Close()
	go func() { _ = tls.Client(near, &tls.Config{InsecureSkipVerify: true}).Handshake() }()
	flight := make([]byte, 4096)
	n, _ := far.Read(flight) // a pipe returns one write
	return flight[:n]
}

// sshFirstFlight returns a version, KEXINIT and the client's share of Curve25519 (RFC 4253, 4.2, 6 and 7.1; RFC 8731, 3).
func sshFirstFlight() []byte {
	packet := func(payload []byte) []byte {
		padding := 4 + (8-(len(payload)+9)%8)%8
		return ssh.Marshal(struct{ Packet []byte }{slices.Concat([]byte{byte(padding)}, payload, make([]byte, padding))})
	}
	offer := append([]byte{20}, make([]byte, 16)...)
	for _, names := range []string{
		"curve25519-sha256", "rsa-sha2-512", "aes128-ctr", "aes128-ctr", "hmac-sha2-256", "hmac-sha2-256", "none", "none", "", "",
	} {
		offer = append(offer, ssh.Marshal(struct{ Names string }{names})...)
	}
	basePoint := append([]byte{9}, make([]byte, 31)...)
	share := append([]byte{30}, ssh.Marshal(struct{ Key []byte }{basePoint})...)
	return slices.Concat([]byte("SSH-2.0-flood\r\n"), packet(append(offer, 0, 0, 0, 0, 0)), packet(share))
}
