package exhaustion

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"

	"golang.org/x/crypto/ssh"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/support/clientnet"
)

const (
	smallSize  = 256
	smallTable = "max_connections: 256"
)

var table = resource{
	name: "table", nodeKeys: smallTable, service: serviceWith(world.Stateful), finding: status.Full, words: clientnet.Table.Problem,
	exhaust: func(s *fixture) { s.fillTable(strangerPort) },
}

// takeAll calls take until the gateway refuses the stranger. The stranger could be a proxy for all clients, so it must get
// nearly all of size units.
func (fi *fixture) takeAll(size int, take func() error) {
	fi.Helper()
	for taken := 0; taken <= size; taken++ {
		err := take()
		isRefused := errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET)
		if isRefused && taken >= size*9/10 {
			return
		}
		if err != nil {
			fi.Fatalf("after %d of %d: %v", taken, size, err)
		}
	}
	fi.Fatalf("the stranger has got more than %d", size)
}

// fillTable fills a smallTable with the stranger's connections to a port of the test server, and returns the last connection.
func (fi *fixture) fillTable(port uint16) (last *rig.Conn) {
	fi.takeAll(smallSize, func() error {
		c, err := fi.dialAsStranger(port)
		if err == nil {
			fi.Echoes(c)
			last = c
		}
		return err
	})
	return last
}

// The stranger has room for one of the two legs of a login. With only that leg, its next upload would make a server stale.
var tableForSSH = resource{
	name: "table for SSH", nodeKeys: smallTable, finding: status.Full, words: clientnet.Table.Problem,
	service: func(s *fixture) rig.Service {
		var err error
		s.keys, err = rig.NewSSHKeys(s.Lab.Dir)
		s.Must(err)
		for _, host := range []string{"s1", "s2"} {
			_, err := rig.StartSSHD(s.Ctx, s.Lab.Host(host), s.keys, "")
			s.Must(err)
		}
		return rig.Service{Name: "stranger", Ports: "22", Extra: s.keys.Termination(2)}
	},
	exhaust: func(s *fixture) {
		s.Must(s.fillTable(plainPort).HangUp())
		c := s.mustDialAsStranger(22)
		if _, _, _, err := ssh.NewClientConn(c, "gateway", s.keys.ClientConfig()); err == nil {
			// Two processors can each find the last slot before the reserve free, so that both legs get in.
			s.AwaitStatusOf(c, "both legs", func(c status.Connection) bool { return len(world.LiveLegs(c)) == 2 })
			return
		}
		s.Until("the refusal of a leg", func() error { return s.Logged("service=stranger", "the gateway is full") })
	},
}

// The ports cannot be made fewer. So that 30,720 connections need no file descriptors, the server never accepts them, and the
// stranger closes its own side.
var ports = resource{
	name: "ports", nodeKeys: "max_connections: 40000", finding: status.Full, words: clientnet.Ports.Problem,
	service: func(s *fixture) rig.Service {
		server := s.Lab.Host("s1")
		s.Must(server.Sysctl("net.core.somaxconn=65535"), server.Do(func() error {
			listener, err := net.Listen("tcp4", ":7")
			if err == nil {
				s.Cleanup(func() { _ = listener.Close() })
			}
			return err
		}))
		return rig.Service{Name: "stranger", Ports: "7", Servers: []string{"s1"}, Extra: "legs: 1"}
	},
	exhaust: func(s *fixture) {
		s.Must(s.Lab.Host(strangerHost).Sysctl("net.ipv4.ip_local_port_range=1024 65535"))
		s.takeAll(30_720, func() error {
			c, err := s.Lab.Host(strangerHost).Dial(s.Ctx, "tcp", fmt.Sprint(lab.VIP4, ":7"))
			if err != nil {
				return err
			}
			return c.Close()
		})
	},
}

// The gateway records each unfinished request, to repeat it on another server.
var sessions = resource{
	name: "sessions", nodeKeys: "session_memory: 262144", finding: status.Full, words: clientnet.Sessions.Problem,
	service: func(*fixture) rig.Service {
		return rig.Service{Name: "stranger", Ports: "8080", Servers: []string{"s1:80", "s2:80"}, Extra: "protocol: http"}
	},
	exhaust: func(s *fixture) {
		neighbour := s.Dial(lab.VIP4, 8080)
		s.Must((&world.WebDialog{Address: lab.VIP4}).Ask(neighbour, 1))
		for range 100 {
			s.Must(s.mustDialAsStranger(8080).Send("GET / HTTP/1.1\r\nHost: web\r\nCookie: %s\r", strings.Repeat("x", 7000)))
		}
		s.WaitFinding(status.Full, clientnet.Sessions.Problem)
		s.AwaitStatusOf(neighbour, "the neighbour's protection", func(c status.Connection) bool { return c.Protected })
	},
}

var queue = resource{
	name: "queue", service: serviceWith("maxconn: 1\nmaxqueue: 4"), finding: status.MaxConn, words: "maxqueue",
	exhaust: func(s *fixture) {
		s.Echoes(s.mustDialAsStranger(strangerPort))
		results := make(chan error, 5)
		for range cap(results) {
			go func() {
				c, err := s.Lab.Host(strangerHost).Dial(s.Ctx, "tcp", fmt.Sprint(lab.VIP4, ":", strangerPort))
				if err == nil {
					_ = c.Close()
				}
				results <- err
			}()
		}
		if err := <-results; !errors.Is(err, syscall.ECONNREFUSED) {
			s.Fatalf("the client beyond maxqueue has got %v", err)
		}
	},
}
