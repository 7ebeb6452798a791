package exhaustion

import (
	"errors"
	"syscall"

	"sttcp/proxy/status"
)

var table = resource{
	name: "table", nodeKeys: "max_connections: 256", service: serviceWith(""), finding: status.TableFull,
	exhaust: func(s *scene) {
		for {
			c, err := s.dialAsStranger(strangerPort)
			if errors.Is(err, syscall.ECONNREFUSED) {
				return
			}
			s.Must(err)
			s.Echoes(c)
		}
	},
}
