package proxy

import (
	"net/netip"
	"strings"
	"testing"

	"sttcp/proxy/conn"
)

func TestMissedUpload(t *testing.T) {
	const dataPort = 30000
	const (
		kept   = conn.LostReason(0)
		absent = conn.LostReason(99)
		lost   = conn.LostReset
	)
	for _, c := range []struct {
		name, keys string
		port       uint16
		sent       uint64
		legs       [2]conn.LostReason
		want       string
	}{
		{"both have it", "", dataPort, 1, [2]conn.LostReason{kept, kept}, "up up"},
		{"a leg is lost", "", dataPort, 1, [2]conn.LostReason{lost, kept}, "stale up"},
		{"a leg is absent", "", dataPort, 1, [2]conn.LostReason{kept, absent}, "up stale"},
		{"it has failed", "", dataPort, 1, [2]conn.LostReason{lost, absent}, "up up"},
		{"a download", "", dataPort, 0, [2]conn.LostReason{lost, kept}, "up up"},
		{"the control connection", "", 21, 1, [2]conn.LostReason{lost, kept}, "up up"},
		{"one leg", ", legs: 1", dataPort, 1, [2]conn.LostReason{kept, absent}, "up up"},
	} {
		_, k := newFake(t, t.TempDir())
		dir, config := t.TempDir(), example+`      - {name: files, ports: [21], servers: [{name: f1, address: 10.9.0.31}, {name: f2, address: 10.9.0.32}]`+c.keys+"}\n"
		p := start(t, config, dir, k)
		files := p.services[len(p.services)-1]
		ended := conn.Conn{Service: files.ID, HasAsked: c.sent > 0, Destination: netip.AddrPortFrom(files.Destinations[0], c.port)}
		for i, why := range c.legs {
			if why != absent {
				ended.Legs = append(ended.Legs, conn.Leg{Server: files.Servers[i].ID, Up: why == kept, Lost: why})
			}
		}
		p.observer.Ended(conn.Ended{Conn: ended})
		p.finish(t)

		after := start(t, config, dir, k)
		var got []string
		for _, s := range reporterOf(after).Servers() {
			if s.Service == "files" {
				got = append(got, string(s.State))
			}
		}
		if after.finish(t); strings.Join(got, " ") != c.want {
			t.Errorf("%s: the next daemon has %v, want %s", c.name, got, c.want)
		}
	}
}
