package health

import (
	"fmt"
	"net"
	"regexp"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/protocol"
)

func TestHeaderHasOwnAddresses(t *testing.T) {
	for _, at := range []string{"127.0.0.1:0", "[::1]:0"} {
		addr, _ := serve(t, at, func(c net.Conn) {
			from, to, err := protocol.ReadHeader(c)
			if from.String() == c.RemoteAddr().String() && to.String() == c.LocalAddr().String() {
				fmt.Fprint(c, "own")
			} else {
				fmt.Fprint(c, from, to, err)
			}
			c.Close()
		})
		for _, version := range []configs.ProxyProtocol{configs.ProxyV1, configs.ProxyV2} {
			for send, want := range map[string]string{"": "^own", "PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n": "^192.0.2.1:1 "} {
				s := &configs.Service{ProxyProtocol: version, Health: configs.Health{Send: send, Expect: regexp.MustCompile(want)}}
				if err := Service(t.Context(), s, Path{To: addr}, nil, patient); err != nil {
					t.Errorf("%s to %s, with send %q: %v", version, addr, send, err)
				}
			}
		}
	}
}
