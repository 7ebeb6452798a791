package vm

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// tagFrames makes a tap behave like a switch's port with one tagged VLAN. It uses eBPF, because not every kernel has VLANs.
func tagFrames(tap string, vlan int) error {
	link, err := netlink.LinkByName(tap)
	if err != nil {
		return fmt.Errorf("find %s: %w", tap, err)
	}
	index := link.Attrs().Index
	hooks := &netlink.Clsact{LinkIndex: index, Parent: netlink.HANDLE_CLSACT}
	return errors.Join(netlink.QdiscAdd(hooks),
		attach(index, netlink.HANDLE_MIN_EGRESS, addTag(vlan)), attach(index, netlink.HANDLE_MIN_INGRESS, removeTag(vlan)))
}

// addTag returns the program for the frames to the machine.
func addTag(vlan int) asm.Instructions {
	protocol := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_8021Q))
	return asm.Instructions{
		asm.Mov.Imm(asm.R2, int32(protocol)),
		asm.Mov.Imm(asm.R3, int32(vlan)),
		asm.FnSkbVlanPush.Call(),
		asm.Mov.Imm(asm.R0, int32(netlink.TC_ACT_OK)),
		asm.Return(),
	}
}

// removeTag returns the program for the frames from the machine. It drops a frame that lacks the tag.
func removeTag(vlan int) asm.Instructions {
	const tagOffset = 24 // of vlan_tci in struct __sk_buff
	return asm.Instructions{
		asm.Mov.Imm(asm.R0, int32(netlink.TC_ACT_SHOT)),
		asm.LoadMem(asm.R2, asm.R1, tagOffset, asm.Word),
		asm.JNE.Imm(asm.R2, int32(vlan), "end"),
		asm.FnSkbVlanPop.Call(),
		asm.Mov.Imm(asm.R0, int32(netlink.TC_ACT_OK)),
		asm.Return().WithSymbol("end"),
	}
}

func attach(index int, hook uint32, code asm.Instructions) error {
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: code})
	if err != nil {
		return fmt.Errorf("load the program of a VLAN: %w", err)
	}
	defer program.Close()
	where := netlink.FilterAttrs{LinkIndex: index, Parent: hook, Protocol: unix.ETH_P_ALL}
	return netlink.FilterAdd(&netlink.BpfFilter{FilterAttrs: where, Fd: program.FD(), DirectAction: true})
}
