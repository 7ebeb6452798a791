package configs

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// drawn is a random service: the virtual IP that it belongs to, and the addresses and ports where it listens.
type drawn struct {
	vip    int    // index of its virtual IP
	listen string // "vip" or an address
	ports  []PortRange
}

// TestOverlaps checks with random services that Parse finds exactly those overlaps of ports that
// collides finds.
func TestOverlaps(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		services := rapid.SliceOfN(rapid.Custom(drawService), 1, 6).Draw(t, "services")
		_, err := Parse("f.yaml", []byte(render(services)), HostChecks{})
		want := collides(services)
		if got := err != nil; got != want {
			t.Fatalf("collision %v, want %v: %v\n%s", got, want, err, render(services))
		}
		if err != nil && strings.Count(err.Error(), "\n")+1 != strings.Count(err.Error(), " overlaps ") {
			t.Fatalf("want only overlaps:\n%v", err)
		}
	})
}

func drawService(t *rapid.T) drawn {
	s := drawn{
		vip:    rapid.IntRange(0, 1).Draw(t, "vip"),
		listen: rapid.SampledFrom([]string{"vip", "vip", "10.8.0.1", "10.8.0.2"}).Draw(t, "listen"),
	}
	for range rapid.IntRange(1, 4).Draw(t, "n") {
		first := rapid.Uint16Range(ftpPort+1, ftpPort+60).Draw(t, "first") // FTP has further rules for ports
		s.ports = append(s.ports, PortRange{first, first + rapid.Uint16Range(0, 8).Draw(t, "more")})
	}
	return s
}

// collides reports whether two services have a port of the same address. It compares port by port.
func collides(services []drawn) bool {
	claimed := map[string]bool{}
	for _, s := range services {
		where := s.listen
		if where == "vip" {
			where = fmt.Sprint("vip", s.vip)
		}
		for _, r := range s.ports {
			for p := r.First; p <= r.Last; p++ {
				k := fmt.Sprint(where, " ", p)
				if claimed[k] {
					return true
				}
				claimed[k] = true
			}
		}
	}
	return false
}

// render returns a file with these services. It omits a virtual IP that has none.
func render(services []drawn) string {
	var b strings.Builder
	b.WriteString("node: {name: g1}\nvirtual_ips:\n")
	for vip := range 2 {
		var lines strings.Builder
		for i, s := range services {
			if s.vip == vip {
				ports := strings.ReplaceAll(strings.Trim(fmt.Sprint(s.ports), "[]"), " ", ", ")
				fmt.Fprintf(&lines, "      - {name: s%d, listen: %s, ports: [%s], %s}\n", i, s.listen, ports, answered(two))
			}
		}
		if lines.Len() > 0 {
			fmt.Fprintf(&b, "  - name: v%[1]d\n    addresses: [{address: 10.9.%[1]d.100/24, interface: a}, "+
				"{address: 10.9.%[1]d.101, interface: a}]\n    services:\n%[2]s", vip, lines.String())
		}
	}
	return b.String()
}
