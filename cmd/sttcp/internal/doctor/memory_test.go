package doctor

import (
	"net/netip"
	"strings"
	"testing"
	"testing/fstest"

	"sttcp/configs"
)

func TestTableMemory(t *testing.T) {
	for _, test := range []struct{ file, limit, want string }{
		{"user.slice/memory.max", "max", "ok   1048576 connections take 1736 MiB, and the host's memory is 4096 MiB"},
		{"other.slice/memory.max", "1000", "ok   "},
		{"user.slice/memory.max", "2000000000", "warn 1048576 connections take 1736 MiB, and /sys/fs/cgroup/user.slice/memory.max"},
		{"system.slice/sttcp.service/memory.max", "1200000000", "FAIL "},
		{"memory.max", "1200000000", "FAIL "}, // in a container
	} {
		found := checkTableMemory(1<<20, 1736<<20, fstest.MapFS{
			"proc/meminfo":               {Data: []byte("MemTotal:        4194304 kB\nMemFree: 1 kB\n")},
			"proc/self/cgroup":           {Data: []byte("0::/user.slice/shell.scope\n")},
			"sys/fs/cgroup/" + test.file: {Data: []byte(test.limit + "\n")},
		})
		if len(found) != 1 || !strings.HasPrefix(found[0].String(), test.want) {
			t.Errorf("%s is %s: %v, want %q", test.file, test.limit, found, test.want)
		}
	}
}

// TestNeededMemory holds the figures of docs/HOST.md.
func TestNeededMemory(t *testing.T) {
	oneLeg, twoLegs := configs.VirtualIP{}, configs.VirtualIP{Services: []configs.Service{{Legs: 2}}}
	manySources := configs.VirtualIP{SourceAddresses: []netip.Prefix{netip.MustParsePrefix("10.9.0.64/26")}}
	million := []*configs.AddressList{{AddressLen: 4, Bounds: make([]byte, 8_000_000)}}
	listed := configs.VirtualIP{Services: []configs.Service{{Access: configs.AccessLists{Deny: million}}, {Access: configs.AccessLists{Allow: million}}}}
	for _, test := range []struct {
		connections, processors int
		vip                     configs.VirtualIP
		mib                     int
	}{
		{1024, 2, oneLeg, 99}, {1024, 2, twoLegs, 115}, {30720, 2, oneLeg, 139}, {30720, 2, twoLegs, 202},
		{1 << 20, 2, oneLeg, 1514}, {1 << 20, 2, twoLegs, 1783}, {1024, 258, oneLeg, 176}, {1024, 2, manySources, 121},
		{1024, 2, listed, 194},
	} {
		cfg := &configs.Config{Node: configs.Node{MaxConnections: test.connections}, VirtualIPs: []configs.VirtualIP{test.vip}}
		bytes, err := neededMemory(cfg, test.processors)
		if got := bytes >> 20; err != nil || got < test.mib*97/100 || got > test.mib*103/100 {
			t.Errorf("%d connections, %d processors: %d MiB (%v), want %d", test.connections, test.processors, got, err, test.mib)
		}
	}
}
