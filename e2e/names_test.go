package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"sttcp/cmd/admin"
	"sttcp/e2e/lab"
	"sttcp/e2e/rig"
)

// nameServer answers for the IPv4 addresses of some hosts, and fails for all other names.
type nameServer struct{ hosts sync.Map } // name with the last dot -> *lab.Host

// startNameServer starts a name server on the gateway's host. It also returns a program that runs the gateway with it.
func (w *world) startNameServer() (server *nameServer, program string) {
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
		if host, isKnown := s.hosts.Load(question.Name.String()); !isKnown {
			m.RCode = dnsmessage.RCodeServerFailure
		} else if question.Type == dnsmessage.TypeA {
			header := dnsmessage.ResourceHeader{Name: question.Name, Class: dnsmessage.ClassINET}
			m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AResource{A: host.(*lab.Host).Addr4().As4()}}}
		}
		answer, _ := m.Pack() // the resolver repeats a question that gets no answer
		_, _ = socket.WriteTo(answer, from)
	}
}

// TestHostNames gives the servers by name. One name has no address at first, and the other one moves to a third host.
func TestHostNames(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{}, "s3")
	w.serve(testServer(7))
	w.serveOn("s3", testServer(7))
	dns, program := w.startNameServer()
	dns.hosts.Store("s1.test.", w.Lab.Host("s1"))
	config := rig.Config{Program: program, Services: []rig.Service{{Name: "svc", Ports: "7", Domain: "test."}}}
	w.Must(w.Launch(config))
	waitFor := func(want string) {
		t.Helper()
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
	waitFor("s1.test.=10.9.0.11 up, s2.test.= down")
	w.echoes(w.dial(lab.VIP4, 7))

	file, err := os.ReadFile(w.Gateway.File)
	w.Must(err)
	w.Must(os.WriteFile(w.Gateway.File, []byte("an edit that nobody has reloaded"), 0o644))
	dns.hosts.Store("s2.test.", w.Lab.Host("s2"))
	waitFor("s1.test.=10.9.0.11 up, s2.test.=10.9.0.12 up")
	old := w.dial(lab.VIP4, 7)
	w.echoes(old)

	dns.hosts.Store("s1.test.", w.Lab.Host("s3"))
	w.Must(w.Lab.Host("s1").KillAll())
	waitFor("s1.test.=10.9.0.13 up, s2.test.=10.9.0.12 up")
	w.echoes(old)

	dns.hosts.Clear()
	w.Must(os.WriteFile(w.Gateway.File, file, 0o644))
	w.operate("reload")
	waitFor("s1.test.=10.9.0.13 up, s2.test.=10.9.0.12 up")
	w.Must(w.Lab.Host("s2").KillAll())
	w.echoes(w.dial(lab.VIP4, 7))
}

// TestDrainLeavesIdleConnections drains the primary of a client that only listens. It must hear nothing more of that server,
// such as its goodbye.
func TestDrainLeavesIdleConnections(t *testing.T) {
	t.Parallel()
	w := newWorld(t, lab.Options{})
	w.serve(testServer(7))
	w.start(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7"}}})
	c := w.dial(lab.VIP4, 7)
	w.Must(c.SetKeepAlive(false)) // a keep-alive would make the data plane drop the leg too
	w.echoes(c)
	drained, err := w.Gateway.Primary(w.Ctx, "svc")
	w.Must(err)
	w.operate("server", "drain", drained)
	w.Must(w.Gateway.Until(w.Ctx, "no leg at the drained server", func(st admin.Status) error {
		for _, s := range st.Servers {
			if s.Name == drained && s.Legs+s.Primaries > 0 {
				return fmt.Errorf("%+v", s)
			}
		}
		return nil
	}))
	w.echoes(c)
}
