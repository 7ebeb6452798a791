package termination

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/crypto/ssh"

	"sttcp/configs"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/protocol"
)

// balancer is the host of the HAProxy in front of the gateway.
const balancer = "s3"

// startBalancer starts HAProxy. Each of its ports leads to the same port of the virtual IP, with the options of a server's line.
func startBalancer(w *world.World, options map[int]string) {
	w.Helper()
	const lastPort = 9999 // HAProxy listens there when it listens at the others
	var sections string
	for port, option := range options {
		sections += fmt.Sprintf("listen to%d\n  bind :::%[1]d v4v6\n", port)
		sections += fmt.Sprintf("  server gateway %v:%d inter 100ms fall 1000 %s\n", lab.VIP4, port, option)
	}
	_, err := rig.StartHAProxyWith(w.Ctx, w.Lab.Host(balancer), sections, []int{lastPort})
	w.Must(err)
}

// showsDestination makes nginx repeat the destination of its PROXY header. A server that joins with another one is never proven.
const showsDestination = `add_header X-To "$proxy_protocol_server_addr $proxy_protocol_server_port" always;`

// checkDestination checks the destination that a server with showsDestination has got.
func checkDestination(w *world.World, c *rig.Conn, want netip.AddrPort) {
	w.Helper()
	response, err := c.Get("/n")
	w.Must(err)
	_, err = io.ReadAll(response.Body)
	w.Must(err)
	host, port, _ := strings.Cut(response.Header.Get("X-To"), " ")
	if address, _ := netip.ParseAddr(host); address.Unmap() != want.Addr() || port != fmt.Sprint(want.Port()) {
		w.Errorf("the server has got the destination %s, port %s; want %v", host, port, want)
	}
}

// TestBehindHAProxy kills both servers in turn, with a reload in between. Connections through HAProxy must outlive them, and each
// server must see the real client. HAProxy's health checks must stay out of the log.
func TestBehindHAProxy(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, balancer)
	front, site := w.Lab.Host(balancer), w.NewSite("site")
	web := &world.WebDialog{Directives: site.Nginx() + "listen 445 ssl proxy_protocol;" + showsDestination}
	w.Serve(web.Serve)
	keys := fmt.Sprintf("%s\naccept_proxy: [%v]\n", world.WebKeys, front.Addr4())
	proxied := []string{"s1:81", "s2:81"}
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "text", Ports: "80", Servers: proxied, Extra: keys + "proxy_protocol: v1"},
		{Name: "binary", Ports: "81", Extra: keys + "proxy_protocol: v2"},
		{Name: "tls", Ports: "443", Servers: proxied, Extra: keys + "proxy_protocol: v2\n" + site.Termination()},
		{Name: "again", Ports: "445", Extra: keys + "proxy_protocol: v2\n" + site.TerminationTo(site)},
	}})
	startBalancer(w, map[int]string{80: "send-proxy-v2 proxy-v2-options crc32c", 81: "send-proxy", 443: "send-proxy-v2", 445: "send-proxy"})
	var talks []*rig.Client
	for port, address := range map[int]netip.Addr{80: front.Addr4(), 81: front.Addr6(), 443: front.Addr4(), 445: front.Addr6()} {
		c := w.Dial(address, port)
		if port >= 443 {
			w.Must(c.Encrypt(site))
		}
		checkDestination(w, c, netip.AddrPortFrom(address, uint16(port)))
		talks = append(talks, w.Converse(c, &world.WebDialog{Address: netip.MustParseAddrPort(c.LocalAddr().String()).Addr()}, world.UsualPause))
	}
	waitJoined := func() {
		for _, talk := range talks {
			w.WaitJoined(talk, "s1", "s2")
		}
	}
	restart := func(host string) {
		w.Must(w.Lab.Host(host).KillAll())
		for _, talk := range talks {
			w.GoesOn(talk)
			w.WaitLegs(talk.Conn, rig.OtherServer(host))
		}
		w.ServeOn(host, web.Serve)
		waitJoined()
	}
	waitJoined()
	w.Until("health checks of HAProxy", func() error {
		for _, service := range []string{"text", "binary"} {
			if ended := w.Service(service).Ended; ended["client_reset"]+ended["client_closed"] < 3 {
				return fmt.Errorf("service %s has the ends %v", service, ended)
			}
		}
		return nil
	})
	if w.Logged("connection ended") == nil {
		t.Error("the gateway has logged a health check")
	}
	restart("s1")
	w.Operate("reload")
	restart("s2")
	for _, talk := range talks {
		w.End(talk)
		w.Until("the client in the log", func() error { return w.Logged("connection ended", talk.Conn.LocalAddr().String()) })
	}
	w.CheckNoErrors()
}

// TestSSHBehindHAProxy checks that the real client logs in.
func TestSSHBehindHAProxy(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, balancer)
	keys, err := rig.NewSSHKeys(w.Lab.Dir)
	w.Must(err)
	_, err = rig.StartSSHD(w.Ctx, w.Lab.Host("s1"), keys, "")
	w.Must(err)
	w.Route(world.Clients4, "s1")
	front := w.Lab.Host(balancer).Addr4()
	extra := fmt.Sprintf("accept_proxy: [%v]\nsource: client\n%s", front, keys.Termination(1))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "ssh", Ports: "22", Servers: []string{"s1"}, Extra: extra}}})
	startBalancer(w, map[int]string{22: "send-proxy-v2 no-check"})
	c := w.Dial(front, 22)
	login, channels, requests, err := ssh.NewClientConn(c, c.RemoteAddr().String(), keys.ClientConfig())
	w.Must(err)
	session, err := ssh.NewClient(login, channels, requests).NewSession()
	w.Must(err)
	seen, err := session.Output("echo $SSH_CLIENT")
	w.Must(err)
	if want := strings.Replace(c.LocalAddr().String(), ":", " ", 1); !strings.HasPrefix(string(seen), want) {
		t.Errorf("the server sees the client %s, want %s", seen, want)
	}
	_, err = w.Connection(c)
	w.Must(err)
}

// announced is the destination in the headers of dialFor.
var announced = netip.MustParseAddrPort("192.0.2.100:4430")

// dialFor connects to the virtual IP as the balancer of a client.
func dialFor(w *world.World, client string, port int) *rig.Conn {
	w.Helper()
	c := w.Dial(lab.VIP4, port)
	_, err := c.Write(protocol.ClientHeader(configs.ProxyV2, netip.MustParseAddrPort(client), announced))
	w.Must(err)
	return c
}

// checkRest reads a connection to its end, and checks the bytes and the error. That is nil after a FIN.
func checkRest(w *world.World, c *rig.Conn, want string, wantErr error) {
	w.Helper()
	if got, err := io.ReadAll(c.Reader); string(got) != want || !errors.Is(err, wantErr) {
		w.Errorf("the client has got %q and the error %v, want %q and %v", got, err, want, wantErr)
	}
}

// TestAcceptProxyWithoutEncryption checks that the worker passes each end on as it is, and that the real client counts.
func TestAcceptProxyWithoutEncryption(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7000))
	w.Serve((&world.WebDialog{Directives: showsDestination}).Serve)
	w.MustStart(rig.Config{Services: []rig.Service{
		{Name: "svc", Ports: "7000", Extra: "protocol: tcp\naccept_proxy: true\nlegs: 1\nbalance: source\nmaxconn_per_client: 2"},
		{Name: "web", Ports: "81", Extra: world.WebKeys + "\naccept_proxy: true\nproxy_protocol: v1"},
	}})
	halfClosed := dialFor(w, "192.0.2.1:40000", 7000)
	w.Must(errors.Join(halfClosed.Send("say last"), halfClosed.CloseWrite()))
	checkRest(w, halfClosed, "last\n", nil)
	reset := dialFor(w, "192.0.2.2:40000", 7000)
	w.Must(errors.Join(reset.Ask("say hello", "hello"), reset.Send("end rst")))
	checkRest(w, reset, "", syscall.ECONNRESET)

	servers := map[string]bool{}
	for host := 10; host < 30; host++ {
		var names [2]string
		for i := range names {
			c := dialFor(w, fmt.Sprintf("192.0.2.%d:%d", host, 40000+i), 7000)
			w.Must(c.Send("name"))
			name, err := c.ReadLine()
			w.Must(err)
			names[i] = name
			servers[name] = true
		}
		if names[0] != names[1] {
			t.Errorf("one client has got %q", names)
		}
	}
	if len(servers) != 2 {
		t.Errorf("all clients have got %v", servers)
	}

	waiting := dialFor(w, "192.0.2.10:40002", 7000)
	w.Must(waiting.Send("say third"))
	w.WaitFinding(status.MaxConn, "maxconn_per_client")

	mixed := dialFor(w, "[2001:db8::1]:40000", 81)
	checkDestination(w, mixed, announced)
	w.Must((&world.WebDialog{Address: netip.MustParseAddr("2001:db8::1")}).Ask(mixed, 1))
}

// TestAcceptProxyAtAHandover checks that the gateway promises no more than for TLS, and closes a resting connection in order.
func TestAcceptProxyAtAHandover(t *testing.T) {
	t.Parallel()
	const client = "192.0.2.1:40000"
	w := world.New(t, lab.Options{}, "g2")
	w.Serve((&world.WebDialog{}).Serve)
	web := rig.Service{Name: "web", Ports: "80", Extra: world.WebKeys + "\naccept_proxy: true"}
	w.MustStart(rig.Config{Voters: []string{"g1", "g2"}, Services: []rig.Service{web}})
	_, standby := w.Roles()
	c := dialFor(w, client, 80)
	w.Must((&world.WebDialog{Address: lab.VIP4}).Ask(c, 1))
	// The table has the caller's ports in the opposite order.
	w.Must(standby.WaitReplicated(w.Ctx, netip.AddrPortFrom(lab.VIP4, 80), netip.MustParseAddrPort(client)))
	w.Refused("accept_proxy", "switchover", "front4")
	w.Operate("switchover", "front4", "--yes")
	checkRest(w, c, "", nil)
	w.Must((&world.WebDialog{Address: lab.VIP4}).Ask(dialFor(w, client, 80), 2))
}
