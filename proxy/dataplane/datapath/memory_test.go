package datapath

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/cilium/ebpf"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/attach"
)

// TestMemory compares Config.Memory with the kernel's account of all maps.
func TestMemory(t *testing.T) {
	t.Parallel()
	for _, cfg := range []Config{{Connections: 30720}, {Connections: 1024, NeedsNoStore: true}} {
		cfg.Dir = pinDir(t)
		all, inKernel := reflect.ValueOf(newLab(t, true).load(t, cfg).objs.planeMaps), 0
		for _, field := range all.Fields() {
			inKernel += numberIn(t, fmt.Sprint("/proc/self/fdinfo/", field.Interface().(*ebpf.Map).FD()), "memlock")
		}
		got, err := cfg.Memory(ebpf.MustPossibleCPU(), 0)
		labtest.Must(t, err)
		// Before Linux 6.4, the kernel's figure is an estimate that counts empty maps as full.
		isExact := attach.HasTCX()
		if got -= cfg.Connections * daemonBytesPerSlot; isExact && got < inKernel*99/100 || got > inKernel*110/100 {
			t.Errorf("%d connections take %d bytes, but the kernel says %d", cfg.Connections, got, inKernel)
		}
	}
}
