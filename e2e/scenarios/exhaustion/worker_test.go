package exhaustion

import (
	"fmt"

	"sttcp/e2e/harness/rig"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/support/clientnet"
)

func serviceWithTLS(s *fixture) rig.Service { return serviceWith(s.site.Termination())(s) }

// connectWithTLS gives the stranger another connection to the worker, and checks a response.
func (fi *fixture) connectWithTLS() error {
	c, err := fi.dialAsStranger(strangerPort)
	if err != nil {
		return err
	}
	if err := c.Encrypt(fi.site); err != nil {
		return err
	}
	return c.Ask("say hello", "hello")
}

var worker = resource{
	name: "worker", nodeKeys: "worker: {max_connections: 100, max_handshakes: 20}", service: serviceWithTLS,
	finding: status.Full, words: clientnet.Worker.Problem,
	exhaust: func(s *fixture) { s.takeAll(100, s.connectWithTLS) },
}

var workerMemory = resource{
	name: "worker's memory", nodeKeys: "worker: {max_memory: 16777216}", service: serviceWithTLS,
	finding: status.Full, words: clientnet.WorkerMemory.Problem,
	exhaust: func(s *fixture) {
		for s.Logged(clientnet.WorkerMemory.Problem) != nil {
			s.Must(s.Ctx.Err())
			_ = s.connectWithTLS() // the worker may reset this very connection
		}
	},
}

var handshakes = resource{
	name: "handshakes", nodeKeys: "worker: {max_handshakes: 300, handshake_timeout: 1h}", service: serviceWithTLS,
	finding: status.Full, words: clientnet.Handshakes.Problem,
	exhaust: func(s *fixture) {
		for range 1000 {
			s.Must(s.mustDialAsStranger(strangerPort).Send("\x16\x03\x01\x01"))
		}
		s.Until("a full crowd", func() error {
			if got := s.Service("stranger"); got.HalfOpen != 300 || got.Ended["crowded_out"] != 700 {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
		s.Must(s.connectWithTLS()) // a real client at the stranger's address
	},
}
