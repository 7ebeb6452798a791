package capture

import (
	"encoding/binary"
	"math"
	"net/netip"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"sttcp/configs"
)

// Server is where the legs to a server end.
type Server struct {
	Addr  netip.Addr
	Ports configs.PortRange
}

// The filter's scratch memory.
const (
	sourceAddr = iota // its last 32 bits
	destinationAddr
	sourcePort
	destinationPort
)

// filter returns a program for a packet socket that accepts the TCP packets from and to the servers. It looks only at the
// last 32 bits of an address; the connection table decides about the rest.
func filter(servers []Server, ignoredInterfaces []int) []bpf.Instruction {
	ip4 := []bpf.Instruction{
		bpf.LoadAbsolute{Off: 9, Size: 1},
		bpf.LoadMemShift{Off: 0},
	}
	ip6 := []bpf.Instruction{
		bpf.LoadAbsolute{Off: 6, Size: 1},
		bpf.LoadConstant{Dst: bpf.RegX, Val: ip6Header},
	}
	ip4 = append(ip4, storeEnds(12, 16)...)
	ip6 = append(ip6, storeEnds(20, 36)...)
	ip4 = append(ip4, bpf.Jump{Skip: uint32(len(ip6))})

	program := []bpf.Instruction{bpf.LoadExtension{Num: bpf.ExtInterfaceIndex}}
	for _, index := range ignoredInterfaces {
		program = append(program, bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: uint32(index), SkipTrue: 1}, bpf.RetConstant{})
	}
	program = append(program,
		bpf.LoadExtension{Num: bpf.ExtProto},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.ETH_P_IP, SkipTrue: 2},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.ETH_P_IPV6, SkipTrue: uint8(1 + len(ip4))},
		bpf.RetConstant{},
	)
	program = append(append(program, ip4...), ip6...)
	for _, server := range servers {
		program = append(program, accept(server, sourceAddr, sourcePort)...)
		program = append(program, accept(server, destinationAddr, destinationPort)...)
	}
	return append(program, bpf.RetConstant{})
}

// storeEnds refuses a packet unless register A is TCP's protocol number. It stores the addresses at these offsets, and the
// ports at the offset in register X.
func storeEnds(source, destination uint32) []bpf.Instruction {
	return []bpf.Instruction{
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.IPPROTO_TCP, SkipTrue: 1},
		bpf.RetConstant{},
		bpf.LoadAbsolute{Off: source, Size: 4}, bpf.StoreScratch{N: sourceAddr},
		bpf.LoadAbsolute{Off: destination, Size: 4}, bpf.StoreScratch{N: destinationAddr},
		bpf.LoadIndirect{Off: 0, Size: 2}, bpf.StoreScratch{N: sourcePort},
		bpf.LoadIndirect{Off: 2, Size: 2}, bpf.StoreScratch{N: destinationPort},
	}
}

// accept accepts a packet if the address and the port in the scratch memory are the server's.
func accept(server Server, addr, port int) []bpf.Instruction {
	whole := server.Addr.As16()
	return []bpf.Instruction{
		bpf.LoadScratch{N: addr},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: binary.BigEndian.Uint32(whole[12:]), SkipTrue: 4},
		bpf.LoadScratch{N: port},
		bpf.JumpIf{Cond: bpf.JumpLessThan, Val: uint32(server.Ports.First), SkipTrue: 2},
		bpf.JumpIf{Cond: bpf.JumpGreaterThan, Val: uint32(server.Ports.Last), SkipTrue: 1},
		bpf.RetConstant{Val: math.MaxInt32},
	}
}
