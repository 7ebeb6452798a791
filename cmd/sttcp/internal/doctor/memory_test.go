package doctor

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestTableMemory(t *testing.T) {
	for _, test := range []struct{ file, limit, want string }{
		{"user.slice/memory.max", "max", "ok   1048576 connections take 1736 MiB, and the host's memory is 4096 MiB"},
		{"other.slice/memory.max", "1000", "ok   "},
		{"user.slice/memory.max", "2000000000", "warn 1048576 connections take 1736 MiB, and /sys/fs/cgroup/user.slice/memory.max"},
		{"system.slice/sttcp.service/memory.max", "1200000000", "FAIL "},
		{"memory.max", "1200000000", "FAIL "}, // in a container
	} {
		found := checkTableMemory(1<<20, 256, true, fstest.MapFS{
			"proc/meminfo":               {Data: []byte("MemTotal:        4194304 kB\nMemFree: 1 kB\n")},
			"proc/self/cgroup":           {Data: []byte("0::/user.slice/shell.scope\n")},
			"sys/fs/cgroup/" + test.file: {Data: []byte(test.limit + "\n")},
		})
		if len(found) != 1 || !strings.HasPrefix(found[0].String(), test.want) {
			t.Errorf("%s is %s: %v, want %q", test.file, test.limit, found, test.want)
		}
	}
}
