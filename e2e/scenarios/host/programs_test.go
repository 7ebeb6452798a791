package host

import (
	"errors"
	"net"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"

	"sttcp/proxy/operator/status"
)

// TestProgramBeforeDataPlane lets another program take the packets first: by tcx, or by a tc filter if the kernel has no tcx.
func TestProgramBeforeDataPlane(t *testing.T) {
	t.Parallel()
	w, _ := newEcho(t, "1s")
	acceptAll, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 0), asm.Return()}})
	w.Must(err)
	defer acceptAll.Close()
	err = w.Gateway.Host.Do(func() error {
		eth0, err := net.InterfaceByName("eth0")
		if err != nil {
			return err
		}
		first, err := link.AttachTCX(link.TCXOptions{Interface: eth0.Index, Program: acceptAll, Attach: ebpf.AttachTCXIngress, Anchor: link.Head()})
		if err == nil {
			t.Cleanup(func() { first.Close() })
		}
		return err
	})
	if errors.Is(err, ebpf.ErrNotSupported) {
		_, err = w.Gateway.Host.Run(w.Ctx, "sh", "-c", "tc filter add dev eth0 ingress prio 1 u32 match u32 0 0")
	}
	w.Must(err)
	w.WaitFinding(status.HostSetting, "receives the packets of eth0 before the data plane")
}
