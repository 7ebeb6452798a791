package e2e

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sttcp/e2e/lab"
	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig"
	"sttcp/e2e/rig/cert"
)

// newSite makes a certificate, or renews the one with this label.
func (w *world) newSite(label string) rig.Site {
	w.Helper()
	site, err := rig.NewSite(w.Lab, label)
	w.Must(err)
	return site
}

// dialTLS connects the client to a service with a site's certificate.
func (w *world) dialTLS(site rig.Site, to netip.Addr, port int) *rig.Conn {
	w.Helper()
	c := w.dial(to, port)
	w.Must(c.Encrypt(site))
	return c
}

// plainServers are the servers of a service whose port 443 leads to plaintext.
var plainServers = []string{"s1:80", "s2:80"}

// TestTLSRollingRestart kills both servers in turn, and brings each one back. Two HTTPS connections must outlive them: the
// servers get one in plaintext, and the other one encrypted. A reload renews the certificate in between.
func TestTLSRollingRestart(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	site, inner := w.newSite("site"), w.newSite("inner")
	web := &webDialog{directives: inner.Nginx()}
	w.serve(web.serve)
	w.start(rig.Config{Services: []rig.Service{
		{Name: "plain", Ports: "443", Servers: plainServers, Extra: webKeys + "\n" + site.Termination()},
		{Name: "again", Ports: "444", Servers: []string{"s1:443", "s2:443"}, Extra: webKeys + "\n" + site.TerminationTo(inner)},
	}})
	var talks []*talk
	for _, port := range []int{443, 444} {
		talks = append(talks, w.converse(w.dialTLS(site, lab.VIP4, port), &webDialog{address: lab.VIP4}, usualPause))
	}
	waitJoined := func() {
		for _, talk := range talks {
			w.waitJoined(talk, "s1", "s2")
		}
	}
	restart := func(host string) {
		waitJoined()
		w.Must(w.Lab.Host(host).KillAll())
		for _, talk := range talks {
			w.goesOn(talk)
			w.waitLegs(talk.conn, other(host))
		}
		w.serveOn(host, web.serve)
	}
	for range rounds() {
		restart("s1")
		waitJoined()
		site = w.newSite("site")
		w.operate("reload")
		w.Must(w.dialTLS(site, lab.VIP4, 443).Close())
		restart("s2")
	}
	waitJoined()
	for _, talk := range talks {
		w.end(talk)
	}
	w.checkLeft()
	w.checkNoErrors()
}

// TestTLSNewClientsMeetACrash kills the primary while clients keep connecting. Each one must be served.
func TestTLSNewClientsMeetACrash(t *testing.T) {
	t.Parallel()
	const clients = 160
	w := newWorld(t, lab.Options{})
	site := w.newSite("site")
	w.serve((&webDialog{directives: site.Nginx(), isNameless: true}).serve)
	w.start(rig.Config{Services: []rig.Service{
		{Name: "plain", Ports: "443", Servers: plainServers, Extra: site.Termination()},
		{Name: "again", Ports: "444", Servers: []string{"s1:443", "s2:443"}, Extra: site.TerminationTo(site)},
	}})
	w.forAll(clients, func(i int) error {
		if i == clients/2 {
			return w.Lab.Host("s1").KillAll()
		}
		c, err := rig.Dial(w.Ctx, w.Lab.Host(client), netip.AddrPortFrom(lab.VIP4, uint16(443+i%2)))
		if err != nil {
			return err
		}
		defer c.Close()
		return errors.Join(c.SetDeadline(time.Now().Add(patience)), c.Encrypt(site), (&webDialog{address: lab.VIP4}).ask(c, i))
	})
}

// TestTLSServersSeeTheClient checks the ways in which a server learns the client's address, and that the client's
// network carries no plaintext.
func TestTLSServersSeeTheClient(t *testing.T) {
	t.Parallel()
	const encryptedProxiedPort = 445
	w := newWorld(t, lab.Options{})
	site := w.newSite("site")
	directives := fmt.Sprintf("%s listen %d ssl proxy_protocol; listen [::]:%[2]d ssl proxy_protocol;", site.Nginx(), encryptedProxiedPort)
	w.serve((&webDialog{directives: directives}).serve)
	w.route(clients4, "s1", "s2")
	w.route(clients6, "s1", "s2")
	ways := []struct {
		serverPort int
		keys       string
	}{
		{80, "source: client\n" + site.Termination()},
		{443, "source: client\n" + site.TerminationTo(site)},
		{proxiedPort, "proxy_protocol: v1\n" + site.Termination()},
		{encryptedProxiedPort, "proxy_protocol: v2\n" + site.TerminationTo(site)},
	}
	const firstPort = 8440
	var config rig.Config
	for i := range 2 * len(ways) {
		way := ways[i/2]
		config.Services = append(config.Services, rig.Service{
			Name: fmt.Sprint("way", i), Ports: fmt.Sprint(firstPort + i), IPv6: i%2 == 1, Extra: webKeys + "\n" + way.keys,
			Servers: []string{fmt.Sprint("s1:", way.serverPort), fmt.Sprint("s2:", way.serverPort)},
		})
	}
	w.start(config)
	wire := labtest.Capture(t, w.Lab.Host(client))
	for i, s := range config.Services {
		c := w.dialTLS(site, vip(s.IPv6), firstPort+i)
		d := &webDialog{address: netip.MustParseAddrPort(c.LocalAddr().String()).Addr()}
		if err := d.ask(c, 1); err != nil {
			t.Errorf("%+v: %v", s, err)
		}
	}
	for _, p := range wire.Packets() {
		if bytes.Contains(p.Data(), []byte("HTTP/1.1")) {
			t.Fatalf("the client has got plaintext: %v", p)
		}
	}
}

// TestTLSFalseServer gives one server a certificate that the gateway does not trust.
func TestTLSFalseServer(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	site := w.newSite("site")
	w.serveOn("s1", (&webDialog{directives: w.newSite("false").Nginx()}).serve)
	w.serveOn("s2", (&webDialog{directives: site.Nginx()}).serve)
	w.Must(w.Launch(rig.Config{Services: []rig.Service{
		{Name: "checked", Ports: "443", Extra: site.TerminationTo(site)},
		{Name: "unchecked", Ports: "444", Servers: []string{"s1:443", "s2:443"}, Extra: "health: {port: 80}\n" + site.TerminationTo(site)},
	}}))
	w.waitStates("s1 down, s2 up, s1 up, s2 up")
	w.Until("the reason in the log", func() error { return w.logged("server state changed", "TLS handshake", "certificate") })
	for _, port := range []int{443, 444} {
		w.Must((&webDialog{address: lab.VIP4}).ask(w.dialTLS(site, lab.VIP4, port), 1))
	}
	if requests, _ := os.ReadFile(w.Lab.Host("s1").File("requests")); len(requests) > 0 {
		t.Errorf("the false server has got: %s", requests)
	}
}

// TestTLSStateful kills the primary of a stateful Redis under a writing client. The other server must have all writes.
func TestTLSStateful(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	site := w.newSite("site")
	w.serve(rig.StartRedis)
	keys := "protocol: redis\n" + stateful + "\n" + site.Termination()
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: fmt.Sprint(redisPort), Extra: keys}}})
	writer := &pipeline{name: "a"}
	talk := begin(w.dialTLS(site, lab.VIP4, redisPort), writer.talk)
	w.Must(talk.reach(w.Ctx, 10))
	w.Must(w.servers["s1"].Kill())
	w.waitStates("s1 stale, s2 up")
	w.goesOn(talk)
	w.end(talk)
	w.Must(writer.check(w, "s2"))
}

// TestTLSIdleMemory measures the worker's memory for connections that are idle after one request.
// With TLS to the servers, a connection that has carried long records exceeds the limit: see docs/PERFORMANCE.md.
func TestTLSIdleMemory(t *testing.T) {
	if !labtest.Full() {
		t.Skip("a measurement; STTCP_FULL=1 runs it")
	}
	const count, limit = 1500, 100 << 10
	for name, tt := range map[string]struct{ port, size int }{
		"short": {80, 300}, "long": {80, 64 << 10}, "short, TLS to the servers": {443, 300},
	} {
		t.Run(name, func(t *testing.T) {
			port, size := tt.port, tt.size
			w := newWorld(t, lab.Options{})
			site := w.newSite("site")
			w.Must(errors.Join(os.Mkdir(w.Lab.Dir+"/site", 0o755), os.WriteFile(w.Lab.Dir+"/site/file", make([]byte, size), 0o644)))
			w.serve((&webDialog{directives: site.Nginx()}).serve)
			termination := site.Termination()
			if port == 443 {
				termination = site.TerminationTo(site)
			}
			w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: fmt.Sprint(port), Extra: webKeys + "\n" + termination}}})
			before := w.workerMemory()
			for range count {
				c := w.dialTLS(site, lab.VIP4, port)
				w.Must(c.Send("GET /file HTTP/1.1\r\nHost: web\r\nContent-Length: %d\r\n\r\n%s", 3*size, strings.Repeat("x", 3*size-1)))
				_, err := io.CopyN(io.Discard, c.Reader, int64(size))
				w.Must(err)
			}
			each := (w.workerMemory() - before) / count
			if t.Logf("%d KiB for each connection", each>>10); each > limit {
				t.Errorf("the limit is %d KiB", limit>>10)
			}
		})
	}
}

// workerMemory returns the resident memory of the only worker, in bytes. A worker's socket has its process ID as the name.
func (w *world) workerMemory() int {
	w.Helper()
	sockets, _ := filepath.Glob(w.Gateway.Host.File("run/front/*.sock")) // the pattern is correct
	if len(sockets) != 1 {
		w.Fatalf("the workers' sockets are %q", sockets)
	}
	statm, err := os.ReadFile("/proc/" + strings.TrimSuffix(filepath.Base(sockets[0]), ".sock") + "/statm")
	w.Must(err)
	var size, resident int
	_, err = fmt.Sscan(string(statm), &size, &resident)
	w.Must(err)
	return resident * os.Getpagesize()
}

// TestNameOutlivesReload moves a connection to another server after a reload. Its stand-in then runs in another worker than its client.
func TestNameOutlivesReload(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	inner, shop := w.newSite("inner"), cert.New("shop")
	w.Must(shop.Write(w.Lab.Dir + "/shop"))
	w.serve(func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartNginx(ctx, h, w.Lab.Dir, inner.Nginx()+`return 200 "$ssl_server_name $ssl_alpn_protocol";`)
	})
	termination := fmt.Sprintf("tls: {cert: %s/shop.pem, key: %[1]s/shop.key, servers: {ca: %[1]s/inner.pem, name: web}}", w.Lab.Dir)
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "443", Extra: webProtocol + "\n" + termination}}})
	socket := w.dial(lab.VIP4, 443)
	config := shop.Client()
	config.NextProtos = []string{"h2", "http/1.1"}
	c := tls.Client(socket.TCPConn, config)
	responses := bufio.NewReader(c)
	ask := func() {
		_, _ = io.WriteString(c, "GET / HTTP/1.1\r\nHost: shop\r\n\r\n") // the read reports an error
		response, err := http.ReadResponse(responses, nil)
		w.Must(err)
		if got, _ := io.ReadAll(response.Body); string(got) != "shop http/1.1" {
			t.Errorf("the server has got the hello %q", got)
		}
	}
	ask()
	w.operate("reload")
	listed, err := w.connection(socket)
	w.Must(err)
	first := listed.Primary
	w.operate("server", "drain", first)
	w.waitLegs(socket, other(first))
	ask()
}
