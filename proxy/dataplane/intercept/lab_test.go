package intercept

import (
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"

	netlab "sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
)

// lab has a client and a gateway in one network. Each is a network namespace, which is removed after the test.
type lab struct {
	*netlab.Lab
	client, gateway, socket string
}

// TestMain runs the keeper if StartKeeper has started this test binary as one.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == KeeperCommand {
		if err := RunKeeper(nil); err != nil {
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// routed is a service address that no host of the lab has.
var routed = netip.MustParseAddr("10.7.0.7")

func newLab(t *testing.T) lab {
	t.Helper()
	gateway := netlab.Spec{Name: "gateway", Number: 1, Networks: []int{netlab.LAN}}
	hosts := labtest.New(t, netlab.Options{Hosts: append(netlab.Standard("client"), gateway)})
	return lab{Lab: hosts, client: hosts.Host("client").Namespace, gateway: hosts.Host("gateway").Namespace,
		socket: filepath.Join(t.TempDir(), "keeper")}
}

func run(t *testing.T, command string) string {
	t.Helper()
	fields := strings.Fields(command)
	out, err := exec.Command(fields[0], fields[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", command, err, out)
	}
	return string(out)
}

// in calls f in a network namespace.
func in(t *testing.T, name string, f func() error) {
	t.Helper()
	host := netlab.Host{Namespace: name}
	if err := host.Do(f); err != nil {
		t.Fatal(err)
	}
}

// counter is a socket filter that counts packets and drops them. It replaces the data plane's filter in these tests.
type counter struct {
	*ebpf.Program
	packets *ebpf.Map
}

func newCounter(t *testing.T) counter {
	t.Helper()
	m, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 8, MaxEntries: 1})
	if err != nil {
		t.Fatal(err)
	}
	p, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SocketFilter, License: "GPL", Instructions: asm.Instructions{
		asm.StoreImm(asm.RFP, -4, 0, asm.Word),
		asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, -4),
		asm.LoadMapPtr(asm.R1, m.FD()), asm.FnMapLookupElem.Call(),
		asm.JEq.Imm(asm.R0, 0, "out"),
		asm.Mov.Imm(asm.R1, 1), asm.AddAtomic.Mem(asm.R0, asm.R1, asm.DWord, 0),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("out"), asm.Return(),
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Close(); _ = m.Close() })
	return counter{p, m}
}

// count returns the number of packets since the last call.
func (c counter) count(t *testing.T) (n uint64) {
	t.Helper()
	if err := errors.Join(c.packets.Lookup(uint32(0), &n), c.packets.Put(uint32(0), uint64(0))); err != nil {
		t.Fatal(err)
	}
	return n
}
