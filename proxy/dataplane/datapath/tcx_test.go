package datapath

import (
	"errors"
	"net/netip"
	"syscall"
	"testing"

	"sttcp/proxy/dataplane/datapath/attach"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"
)

// newTCXLab returns a lab with echo servers, and the index of the gateway's interface towards the client.
func newTCXLab(t *testing.T) (l *lab, eth0 int) {
	t.Helper()
	l = newLab(t, true)
	if !attach.HasTCX() {
		t.Skip("the kernel has no tcx")
	}
	l.echo(t)
	l.gateway.do(t, func() error {
		eth0 = l.interfaces(t)[1]
		return nil
	})
	return l, eth0
}

// attachGreedy puts a program in the first place that accepts all packets, so that no later program gets them.
func (l *lab) attachGreedy(t *testing.T, ifindex int) (program *ebpf.Program) {
	t.Helper()
	l.gateway.do(t, func() (err error) {
		program, err = ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 0), asm.Return()}})
		if err != nil {
			return err
		}
		t.Cleanup(func() { program.Close() })
		attached, err := link.AttachTCX(link.TCXOptions{Interface: ifindex, Program: program, Attach: ebpf.AttachTCXIngress, Anchor: link.Head()})
		if err == nil {
			t.Cleanup(func() { attached.Close() })
		}
		return err
	})
	return program
}

// expectPrograms checks how many tcx programs an interface has, and how many of them run before the data plane.
func (l *lab) expectPrograms(t *testing.T, ifindex, wantAll, wantBefore int) {
	t.Helper()
	l.gateway.do(t, func() error {
		all, allErr := attach.TCXPrograms(ifindex)
		before, beforeErr := attach.ProgramsBefore(ifindex)
		if len(all) != wantAll || len(before) != wantBefore {
			t.Errorf("the programs are %v, and %q run before the data plane; want %d and %d", all, before, wantAll, wantBefore)
		}
		return errors.Join(allErr, beforeErr)
	})
}

func TestRunsBeforeOtherPrograms(t *testing.T) {
	t.Parallel()
	l, eth0 := newTCXLab(t)
	l.attachGreedy(t, eth0)
	d := l.open(t, nil)
	c := l.client.dial(t, netip.AddrPortFrom(vip4, port))
	d.Close()
	echo(t, c, "without a daemon")
	l.load(t, d.cfg).Close()
	l.expectPrograms(t, eth0, 2, 0)

	l.attachGreedy(t, eth0)
	l.expectPrograms(t, eth0, 3, 1)
	d = l.load(t, d.cfg)
	l.expectPrograms(t, eth0, 3, 0)
	echo(t, c, "the next daemon has taken the first place again")

	l.gateway.do(t, d.Remove)
	l.expectPrograms(t, eth0, 2, 0)
}

// A program behind the data plane must get the packets that belong to no connection.
func TestLaterProgramsGetOtherPackets(t *testing.T) {
	t.Parallel()
	l, eth0 := newTCXLab(t)
	later := l.attachGreedy(t, eth0)
	l.open(t, nil)
	counting, err := ebpf.EnableStats(unix.BPF_STATS_RUN_TIME)
	if err != nil {
		t.Fatal(err)
	}
	defer counting.Close()
	const syns = 20
	for range syns {
		if _, err := l.client.connect(netip.AddrPortFrom(vip4, port+1)); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Fatalf("a port without a service: %v, want refused", err)
		}
	}
	if stats, err := later.Stats(); err != nil || stats.RunCount < syns {
		t.Errorf("after %d SYNs, the later program has the statistics %+v (%v)", syns, stats, err)
	}
}
