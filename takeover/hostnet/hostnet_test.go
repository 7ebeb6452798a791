package hostnet

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
)

func TestList(t *testing.T) {
	type dump struct {
		items string
		err   error
	}
	interrupted := netlink.ErrDumpInterrupted
	for name, test := range map[string]struct {
		dumps []dump
		want  dump
	}{
		"calm":       {[]dump{{"ab", nil}}, dump{"ab", nil}},
		"one change": {[]dump{{"ac", interrupted}, {"ab", nil}}, dump{"ab", nil}},
		"no end of changes": {
			[]dump{{"abx", interrupted}, {"aac", interrupted}, {"bc", interrupted}, {"cy", interrupted}}, dump{"cybax", nil},
		},
		"an error": {[]dump{{"a", interrupted}, {"", unix.EPERM}}, dump{"", unix.EPERM}},
	} {
		got, err := List(func() ([]byte, error) {
			next := test.dumps[0]
			test.dumps = test.dumps[1:]
			return []byte(next.items), next.err
		}, func(item byte) byte { return item })
		if string(got) != test.want.items || !errors.Is(err, test.want.err) {
			t.Errorf("%s: got %q and %v, want %v", name, got, err, test.want)
		}
	}
}

// TestVisitRoutes counts allocations, because package netlink allocates a buffer for each datagram that the kernel sends.
func TestVisitRoutes(t *testing.T) {
	h := labtest.EmptyHost(t)
	var got []string
	visit := func(filter RouteFilter) (allocations float64) {
		labtest.Must(t, h.Do(func() (err error) {
			allocations = testing.AllocsPerRun(1, func() {
				got = nil
				err = VisitRoutes(filter, func(r netlink.Route) bool {
					got = append(got, r.Dst.String())
					return len(got) < 2
				})
			})
			return err
		}))
		return allocations
	}
	if visit(RouteFilter{Family: unix.AF_INET}); got != nil {
		t.Errorf("a new host has the routes %v", got)
	}

	commands := []string{
		"link set lo up", "link add index 7 name a up type veth peer name b",
		"route add 192.0.2.0/24 dev a proto static", "route add fd01::/64 dev lo proto static",
	}
	for i := range 20_000 {
		commands = append(commands, fmt.Sprintf("route add 10.%d.%d.0/24 dev lo", i/256, i%256),
			fmt.Sprintf("route add fd00:%x::/48 dev lo table 100", i))
	}
	labtest.Must(t, h.IP("%s", strings.Join(commands, "\n")))
	for filter, want := range map[RouteFilter][]string{
		{Family: unix.AF_INET}:                               {"10.0.0.0/24", "10.0.1.0/24"},
		{Family: unix.AF_INET, LinkIndex: 7}:                 {"192.0.2.0/24"},
		{Family: unix.AF_INET, Protocol: unix.RTPROT_STATIC}: {"192.0.2.0/24"},
		{Family: unix.AF_INET6}:                              {"fd01::/64"},
	} {
		if allocations := visit(filter); !slices.Equal(got, want) || allocations > 150 {
			t.Errorf("%+v: got %v with %v allocations, want %v", filter, got, allocations, want)
		}
	}
}
