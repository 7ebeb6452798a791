package exhaustion

import (
	"syscall"

	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/support/clientnet"
)

var connectionLog = resource{
	name: "connection log", service: serviceWith(""), finding: status.Full, words: clientnet.ConnectionLog.Problem,
	exhaust: func(s *fixture) {
		var all []*rig.Conn
		for range 2500 {
			c := s.mustDialAsStranger(strangerPort)
			s.Echoes(c)
			all = append(all, c)
		}
		for _, c := range all {
			s.Must(c.SetLinger(0), c.Close())
		}
	},
}

// The daemon is suspended, because it would read the events as fast as a test can cause them.
var ringBuffer = resource{
	name: "ring buffer", service: serviceWith("protocol: redis\nlegs: 1\nhealth: {send: \"name\\n\", expect: served}"),
	finding: status.Full, words: clientnet.Events.Problem,
	exhaust: func(s *fixture) {
		s.Must(s.Gateway.Signal(syscall.SIGSTOP))
		upload := make([]byte, 1<<20)
		for range 32 {
			c := s.mustDialAsStranger(strangerPort)
			s.Must(c.Send("recv %d", len(upload)))
			_, err := c.Write(upload)
			s.Must(err)
			_, err = c.ReadLine()
			s.Must(err)
		}
		for _, c := range s.bystanders {
			s.GoesOn(c) // while the ring buffer is full
		}
		s.Must(s.Gateway.Signal(syscall.SIGCONT))
	},
}
