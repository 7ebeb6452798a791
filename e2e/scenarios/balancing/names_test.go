package balancing

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// nameServer answers for the IPv4 addresses of some hosts, and fails for all other names.
type nameServer struct{ hosts sync.Map } // name with the last dot -> []netip.Addr

func (s *nameServer) set(name string, addresses ...netip.Addr) { s.hosts.Store(name, addresses) }

// startNameServer starts a name server on the gateway's host. It also returns a program that runs the gateway with it.
func startNameServer(w *world.World) (server *nameServer, program string) {
	g1 := w.Lab.Host("g1")
	var socket net.PacketConn
	w.Must(g1.Do(func() (err error) { socket, err = net.ListenPacket("udp4", "127.0.0.1:53"); return err }))
	w.Cleanup(func() { _ = socket.Close() })
	server = &nameServer{}
	go server.serve(socket)

	gateway, err := rig.Program()
	w.Must(err)
	resolvConf, program := g1.File("resolv.conf"), g1.File("with-name-server")
	w.Must(os.WriteFile(resolvConf, []byte("nameserver 127.0.0.1\n"), 0o644))
	script := fmt.Sprintf(`#!/bin/sh
exec unshare --mount sh -c 'mount --bind %s /etc/resolv.conf && exec "$@"' sh %s "$@"
`, resolvConf, gateway)
	write := exec.Command("install", "/dev/stdin", program) // a file that this process has written could be "busy" in a fork
	write.Stdin = strings.NewReader(script)
	w.Must(write.Run())
	return server, program
}

func (s *nameServer) serve(socket net.PacketConn) {
	buffer := make([]byte, 1500)
	for {
		n, from, err := socket.ReadFrom(buffer)
		if err != nil {
			return
		}
		var m dnsmessage.Message
		if m.Unpack(buffer[:n]) != nil || len(m.Questions) != 1 {
			continue
		}
		question := m.Questions[0]
		m.Response, m.Authoritative, m.Additionals = true, true, nil
		if addresses, isKnown := s.hosts.Load(question.Name.String()); !isKnown {
			m.RCode = dnsmessage.RCodeServerFailure
		} else if question.Type == dnsmessage.TypeA {
			header := dnsmessage.ResourceHeader{Name: question.Name, Class: dnsmessage.ClassINET}
			for _, address := range addresses.([]netip.Addr) {
				m.Answers = append(m.Answers, dnsmessage.Resource{Header: header, Body: &dnsmessage.AResource{A: address.As4()}})
			}
		}
		answer, _ := m.Pack() // the resolver repeats a question that gets no answer
		_, _ = socket.WriteTo(answer, from)
	}
}

// awaitAddresses waits until the servers have these host names, addresses and states.
func awaitAddresses(w *world.World, want string) {
	w.Helper()
	w.Must(w.Gateway.Until(w.Ctx, want, func(st admin.Status) error {
		var all []string
		for _, s := range st.Servers {
			all = append(all, fmt.Sprintf("%s=%s %s", s.HostName, s.Address, s.State))
		}
		if got := strings.Join(all, ", "); got != want || st.Starting {
			return fmt.Errorf("the servers are %s", got)
		}
		return nil
	}))
}

// TestReplicas gives three servers the same name, which grows and shrinks.
func TestReplicas(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "s3")
	w.Serve(world.TestServer(7))
	w.ServeOn("s3", world.TestServer(7))
	s1, s2, s3 := w.Lab.Host("s1").Addr4(), w.Lab.Host("s2").Addr4(), w.Lab.Host("s3").Addr4()
	dns, program := startNameServer(w)
	dns.set("web.", s2, s3)
	service := rig.Service{Name: "svc", Ports: "7", Servers: []string{"s1", "s2", "s3"}, HostName: "web."}
	w.Must(w.Launch(rig.Config{Program: program, Services: []rig.Service{service}}))
	awaitAddresses(w, "web.=10.9.0.12 up, web.=10.9.0.13 up, web.= down")
	old := w.Dial(lab.VIP4, 7)
	w.Echoes(old)
	w.AwaitStatusOf(old, "its protection", func(c status.Connection) bool { return c.Protected })

	dns.set("web.", s1, s2, s3)
	awaitAddresses(w, "web.=10.9.0.12 up, web.=10.9.0.13 up, web.=10.9.0.11 up")
	w.Operate("reload")
	awaitAddresses(w, "web.=10.9.0.12 up, web.=10.9.0.13 up, web.=10.9.0.11 up")

	dns.set("web.", s1)
	awaitAddresses(w, "web.= down, web.= down, web.=10.9.0.11 up")
	w.Echoes(old)
	w.Must(errors.Join(w.Lab.Host("s2").KillAll(), w.Lab.Host("s3").KillAll()))
	w.Echoes(w.Dial(lab.VIP4, 7))
}

// TestHostNames gives the servers by name. One name has no address at first, and the other one moves to a third host.
func TestHostNames(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{}, "s3")
	w.Serve(world.TestServer(7))
	w.ServeOn("s3", world.TestServer(7))
	dns, program := startNameServer(w)
	dns.set("s1.test.", w.Lab.Host("s1").Addr4())
	config := rig.Config{Program: program, Services: []rig.Service{{Name: "svc", Ports: "7", Domain: "test."}}}
	w.Must(w.Launch(config))
	awaitAddresses(w, "s1.test.=10.9.0.11 up, s2.test.= down")
	w.Echoes(w.Dial(lab.VIP4, 7))

	first, err := w.Gateway.Admin.Status(w.Ctx)
	w.Must(err)
	dns.set("s2.test.", w.Lab.Host("s2").Addr4())
	awaitAddresses(w, "s1.test.=10.9.0.11 up, s2.test.=10.9.0.12 up")
	old := w.Dial(lab.VIP4, 7)
	w.Echoes(old)

	dns.set("s1.test.", w.Lab.Host("s3").Addr4())
	awaitAddresses(w, "s1.test.=10.9.0.13 up, s2.test.=10.9.0.12 up")
	w.Echoes(old)
	w.Must(w.Lab.Host("s1").KillAll())
	w.Echoes(old)
	if now, err := w.Gateway.Admin.Status(w.Ctx); err != nil || !now.Started.Equal(first.Started) {
		t.Errorf("a move has replaced the daemon, %v", err)
	}

	dns.hosts.Clear()
	w.Operate("reload")
	awaitAddresses(w, "s1.test.=10.9.0.13 up, s2.test.=10.9.0.12 up")
	w.Must(w.Lab.Host("s2").KillAll())
	w.Echoes(w.Dial(lab.VIP4, 7))
}

// TestPrevAddressDies moves the name of a service's only server. A connection stays at the former address, until that machine
// loses its power. The gateway must notice that, and move the connection to the new address.
func TestPrevAddressDies(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	for _, host := range []string{"s1", "s2"} {
		_, err := rig.StartNginx(w.Ctx, w.Lab.Host(host), w.Lab.Dir, "location / { return 200 "+host+"; }")
		w.Must(err)
	}
	dns, program := startNameServer(w)
	dns.set("s1.test.", w.Lab.Host("s1").Addr4())
	web := rig.Service{Name: "web", Ports: "80", Servers: []string{"s1"}, Domain: "test.", Extra: "protocol: http"}
	w.MustStart(rig.Config{Program: program, Services: []rig.Service{web}})
	isServedBy := func(c *rig.Conn, want string) error {
		response, err := c.Get("/")
		w.Must(err)
		if got, err := io.ReadAll(response.Body); string(got) != want {
			return fmt.Errorf("%q answers, want %s; %w", got, want, err)
		}
		return nil
	}
	old := w.Dial(lab.VIP4, 80)
	w.Must(isServedBy(old, "s1"))

	dns.set("s1.test.", w.Lab.Host("s2").Addr4())
	w.Until("new clients to follow the name", func() error { return isServedBy(w.Dial(lab.VIP4, 80), "s2") })
	w.Must(isServedBy(old, "s1"))
	_, err := w.Lab.Host("s1").PowerOff()
	w.Must(err)
	w.Must(isServedBy(old, "s2"))
	w.CheckNoErrors()
}
