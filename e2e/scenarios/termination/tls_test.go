package termination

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
	"strings"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/e2e/harness/world"
)

// TestTLSRollingRestart kills both servers in turn, and brings each one back. Two HTTPS connections must outlive them: the
// servers get one in plaintext, and the other one encrypted. A reload renews the certificate in between.
func TestTLSRollingRestart(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	site, inner := w.NewSite("site"), w.NewSite("inner")
	web := &world.WebDialog{Directives: inner.Nginx()}
	w.Serve(web.Serve)
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "plain", Ports: "443", Servers: world.PlainServers, Extra: world.WebKeys + "\n" + site.Termination()},
		{Name: "again", Ports: "444", Servers: []string{"s1:443", "s2:443"}, Extra: world.WebKeys + "\n" + site.TerminationTo(inner)},
	}})
	var talks []*rig.Client
	for _, port := range []int{443, 444} {
		talks = append(talks, w.Converse(w.DialTLS(site, lab.VIP4, port), &world.WebDialog{Address: lab.VIP4}, world.UsualPause))
	}
	waitJoined := func() {
		for _, talk := range talks {
			w.WaitJoined(talk, "s1", "s2")
		}
	}
	restart := func(host string) {
		waitJoined()
		w.Must(w.Lab.Host(host).KillAll())
		for _, talk := range talks {
			w.GoesOn(talk)
			w.WaitLegs(talk.Conn, rig.OtherServer(host))
		}
		w.ServeOn(host, web.Serve)
	}
	for range world.Rounds() {
		restart("s1")
		waitJoined()
		site = w.NewSite("site")
		w.Operate("reload")
		w.Must(w.DialTLS(site, lab.VIP4, 443).Close())
		restart("s2")
	}
	waitJoined()
	for _, talk := range talks {
		w.End(talk)
	}
	w.WaitNoConnections()
	w.CheckNoErrors()
}

// TestTLSNewClientsMeetACrash kills the primary while clients keep connecting. Each one must be served.
func TestTLSNewClientsMeetACrash(t *testing.T) {
	t.Parallel()
	const clients = 160
	w := world.New(t, lab.Options{})
	site := w.NewSite("site")
	w.Serve((&world.WebDialog{Directives: site.Nginx(), IsNameless: true}).Serve)
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "plain", Ports: "443", Servers: world.PlainServers, Extra: site.Termination()},
		{Name: "again", Ports: "444", Servers: []string{"s1:443", "s2:443"}, Extra: site.TerminationTo(site)},
	}})
	w.ForAll(clients, func(i int) error {
		if i == clients/2 {
			return w.Lab.Host("s1").KillAll()
		}
		c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, uint16(443+i%2)))
		if err != nil {
			return err
		}
		defer c.Close()
		return errors.Join(c.SetDeadline(time.Now().Add(world.Patience)), c.Encrypt(site), (&world.WebDialog{Address: lab.VIP4}).Ask(c, i))
	})
}

// TestTLSNewClientsMeetASilentServer connects before the health checks have noticed that a server is cut off. With one leg and
// `protocol: tcp`, nothing can repeat a request, so the gateway must choose another server before it forwards the request.
func TestTLSNewClientsMeetASilentServer(t *testing.T) {
	t.Parallel()
	const clients = 8
	w := world.New(t, lab.Options{})
	site := w.NewSite("site")
	w.Serve((&world.WebDialog{Directives: site.Nginx(), IsNameless: true}).Serve)
	keys := "protocol: tcp\nlegs: 1\n" + site.TerminationTo(site)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "again", Ports: "443", Extra: keys}}})
	_, err := w.Lab.Host("s1").Isolate()
	w.Must(err)
	w.ForAll(clients, func(i int) error {
		c, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, 443))
		if err != nil {
			return err
		}
		defer c.Close()
		return errors.Join(c.SetDeadline(time.Now().Add(world.Patience)), c.Encrypt(site), (&world.WebDialog{Address: lab.VIP4}).Ask(c, i))
	})
}

// TestTLSServersSeeTheClient checks the ways in which a server learns the client's address, and that the client's
// network carries no plaintext.
func TestTLSServersSeeTheClient(t *testing.T) {
	t.Parallel()
	const encryptedProxiedPort = 445
	w := world.New(t, lab.Options{})
	site := w.NewSite("site")
	directives := fmt.Sprintf("%s listen %d ssl proxy_protocol; listen [::]:%[2]d ssl proxy_protocol;", site.Nginx(), encryptedProxiedPort)
	w.Serve((&world.WebDialog{Directives: directives}).Serve)
	w.Route(world.Clients4, "s1", "s2")
	w.Route(world.Clients6, "s1", "s2")
	ways := []struct {
		serverPort int
		keys       string
	}{
		{80, "source: client\n" + site.Termination()},
		{443, "source: client\n" + site.TerminationTo(site)},
		{world.ProxiedPort, "proxy_protocol: v1\n" + site.Termination()},
		{encryptedProxiedPort, "proxy_protocol: v2\n" + site.TerminationTo(site)},
	}
	const firstPort = 8440
	var config rig.Config
	for i := range 2 * len(ways) {
		way := ways[i/2]
		config.Services = append(config.Services, rig.Service{
			Name: fmt.Sprint("way", i), Ports: fmt.Sprint(firstPort + i), IPv6: i%2 == 1, Extra: world.WebKeys + "\n" + way.keys,
			Servers: []string{fmt.Sprint("s1:", way.serverPort), fmt.Sprint("s2:", way.serverPort)},
		})
	}
	w.MustStart(config)
	wire := labtest.Capture(t, w.Lab.Host(world.ClientHost))
	for i, s := range config.Services {
		c := w.DialTLS(site, world.VIP(s.IPv6), firstPort+i)
		d := &world.WebDialog{Address: netip.MustParseAddrPort(c.LocalAddr().String()).Addr()}
		if err := d.Ask(c, 1); err != nil {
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
	w := world.New(t, lab.Options{})
	site := w.NewSite("site")
	w.ServeOn("s1", (&world.WebDialog{Directives: w.NewSite("false").Nginx()}).Serve)
	w.ServeOn("s2", (&world.WebDialog{Directives: site.Nginx()}).Serve)
	w.Must(w.Launch(rig.Config{Services: []rig.Service{
		{Name: "checked", Ports: "443", Extra: site.TerminationTo(site)},
		{Name: "unchecked", Ports: "444", Servers: []string{"s1:443", "s2:443"}, Extra: "health: {port: 80}\n" + site.TerminationTo(site)},
	}}))
	w.WaitStates("s1 down, s2 up, s1 up, s2 up")
	w.Until("the reason in the log", func() error { return w.Logged("server state changed", "TLS handshake", "certificate") })
	for _, port := range []int{443, 444} {
		w.Must((&world.WebDialog{Address: lab.VIP4}).Ask(w.DialTLS(site, lab.VIP4, port), 1))
	}
	if requests, _ := os.ReadFile(w.Lab.Host("s1").File("requests")); len(requests) > 0 {
		t.Errorf("the false server has got: %s", requests)
	}
}

// TestTLSIdleMemory measures the worker's memory for connections that are idle after one request.
// With TLS to the servers, a connection that has carried long records exceeds the limit: see docs/PERFORMANCE.md.
func TestTLSIdleMemory(t *testing.T) {
	if !labtest.Full() {
		t.Skip("a measurement; STTCP_FULL=1 runs it")
	}
	const count, limit = 1500, 100 // connections; KiB
	for name, tt := range map[string]struct{ port, size int }{
		"short": {80, 300}, "long": {80, 64 << 10}, "short, TLS to the servers": {443, 300},
	} {
		t.Run(name, func(t *testing.T) {
			port, size := tt.port, tt.size
			w := world.New(t, lab.Options{})
			site := w.NewSite("site")
			w.Must(errors.Join(os.Mkdir(w.Lab.Dir+"/site", 0o755), os.WriteFile(w.Lab.Dir+"/site/file", make([]byte, size), 0o644)))
			w.Serve((&world.WebDialog{Directives: site.Nginx()}).Serve)
			termination := site.Termination()
			if port == 443 {
				termination = site.TerminationTo(site)
			}
			w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: fmt.Sprint(port), Extra: world.WebKeys + "\n" + termination}}})
			before := workerMemory(w)
			for range count {
				c := w.DialTLS(site, lab.VIP4, port)
				w.Must(c.Send("GET /file HTTP/1.1\r\nHost: web\r\nContent-Length: %d\r\n\r\n%s", 3*size, strings.Repeat("x", 3*size-1)))
				_, err := io.CopyN(io.Discard, c.Reader, int64(size))
				w.Must(err)
			}
			each := (workerMemory(w) - before) / count
			if t.Logf("%d KiB for each connection", each); each > limit {
				t.Errorf("the limit is %d KiB", limit)
			}
		})
	}
}

// TestNameOutlivesReload moves a connection to another server after a reload. Its re-encryptor then runs in another worker than its client.
func TestNameOutlivesReload(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	inner, shop := w.NewSite("inner"), cert.New("shop")
	w.Must(shop.Write(w.Lab.Dir + "/shop"))
	w.Serve(func(ctx context.Context, h *lab.Host) (*lab.Process, error) {
		return rig.StartNginx(ctx, h, w.Lab.Dir, inner.Nginx()+`return 200 "$ssl_server_name $ssl_alpn_protocol";`)
	})
	termination := fmt.Sprintf("tls: {cert: %s/shop.pem, key: %[1]s/shop.key, servers: {ca: %[1]s/inner.pem, name: web}}", w.Lab.Dir)
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "443", Extra: world.WebProtocol + "\n" + termination}}})
	socket := w.Dial(lab.VIP4, 443)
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
	w.Operate("reload")
	listed, err := w.Connection(socket)
	w.Must(err)
	first := listed.Primary
	w.Operate("server", "drain", first)
	ask()
	w.WaitLegs(socket, rig.OtherServer(first))
}
