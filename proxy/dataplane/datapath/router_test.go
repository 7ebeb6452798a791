package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	netlab "sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/relay"
)

// This file tests the list "A router's duties" in proxy/dataplane/bpf/doc.go.

// atEgress runs a program for each packet that leaves by an interface. The packet passes, unless the program jumps to "drop".
func (h *host) atEgress(t *testing.T, device string, program ...asm.Instruction) {
	t.Helper()
	loaded, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: append(program,
		asm.Mov.Imm(asm.R0, int32(netlink.TC_ACT_OK)),
		asm.Return(),
		asm.Mov.Imm(asm.R0, int32(netlink.TC_ACT_SHOT)).WithSymbol("drop"),
		asm.Return(),
	)})
	labtest.Must(t, err)
	defer loaded.Close()
	h.do(t, func() error {
		i, err := net.InterfaceByName(device)
		if err != nil {
			return err
		}
		qdisc := netlink.QdiscAttrs{LinkIndex: i.Index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT}
		if err := netlink.QdiscAdd(&netlink.Clsact{QdiscAttrs: qdisc}); err != nil && !errors.Is(err, unix.EEXIST) {
			return err
		}
		attrs := netlink.FilterAttrs{LinkIndex: i.Index, Parent: netlink.HANDLE_MIN_EGRESS, Protocol: unix.ETH_P_ALL}
		return netlink.FilterAdd(&netlink.BpfFilter{FilterAttrs: attrs, Fd: loaded.FD(), DirectAction: true})
	})
}

// echoInBothVersions checks that the client's connections work, and that no interface of the gateway refuses a packet.
func (l *lab) echoInBothVersions(t *testing.T, d *Datapath) {
	t.Helper()
	l.echo(t)
	versions(t, func(t *testing.T, vip netip.AddrPort) { labtest.Must(t, echoBulk(l.client.dial(t, vip))) })
	if n := drops(t, d, "unsent"); n > 0 {
		t.Errorf("%d packets were refused", n)
	}
}

// Some cards and switches give each frame a tag with VLAN 0, which only carries a priority.
func TestRouterRemovesPriorityTag(t *testing.T) {
	t.Parallel()
	const priority, vlanPresent = 3 << 13, 20 // the second is an offset in struct __sk_buff
	l := newLab(t, true)
	d := l.open(t, nil)
	l.client.atEgress(t, "eth0",
		asm.Mov.Imm(asm.R2, unix.ETH_P_8021Q),
		asm.HostTo(asm.BE, asm.R2, asm.Half),
		asm.Mov.Imm(asm.R3, priority),
		asm.FnSkbVlanPush.Call(),
		asm.JNE.Imm(asm.R0, 0, "drop"))
	l.gateway.atEgress(t, "eth1", asm.LoadMem(asm.R0, asm.R1, vlanPresent, asm.Word), asm.JNE.Imm(asm.R0, 0, "drop"))
	l.echoInBothVersions(t, d)
}

// A tunnel with UDP checksums stands for a card that stores the sum of each packet (CHECKSUM_COMPLETE).
func TestRouterDiscardsSumOfCard(t *testing.T) {
	t.Parallel()
	l := newLab(t, false)
	d := l.open(t, nil)
	for near, far := range map[*host]*host{l.client: l.gateway, l.gateway: l.client} {
		labtest.Must(t, near.IP("link add card type vxlan id 1 dev eth0 remote %v dstport 4789 udpcsum", netlab.IPv4(clientNet, far.Number)))
		near.addr(t, "card", fmt.Sprintf("10.7.0.%d/24", near.Number), fmt.Sprintf("fd07::%d/64", near.Number))
		near.run(t, "ethtool -K card gro off")
	}
	labtest.Must(t, l.client.IP("route add %v via 10.7.0.1\nroute add %v via fd07::1", vip4, vip6))
	l.gateway.do(t, func() error {
		card, err := net.InterfaceByName("card")
		if err == nil {
			_, err = d.Network.Attach(append(l.interfaces(t), card.Index))
		}
		return err
	})
	l.gateway.atEgress(t, "eth1", asm.Mov.Imm(asm.R2, 0), asm.FnCsumUpdate.Call(), asm.JSGE.Imm(asm.R0, 0, "drop"))
	l.echoInBothVersions(t, d)
}

// strayFrame returns a frame for lo with an ACK of an unknown connection. change may damage the IP header before it gets its checksum.
func strayFrame(payload int, change func(ip []byte)) []byte {
	ip := slices.Concat([]byte{0: 0x45, 8: 64, 9: unix.IPPROTO_TCP, 11: 0}, netlab.IPv4(clientNet, 2).AsSlice(), vip4.AsSlice())
	tcp := []byte{0: 0x80, 2: port >> 8, 3: port & 0xff, 12: 5 << 4, 13: 0x10, 19: 0}
	binary.BigEndian.PutUint16(ip[2:], uint16(len(ip)+len(tcp)+payload))
	change(ip)
	binary.BigEndian.PutUint16(ip[10:], relay.Checksum(ip))
	return slices.Concat([]byte{12: unix.ETH_P_IP >> 8, 13: 0}, ip, tcp, make([]byte, payload))
}

// runPlane runs the data plane for a frame, and returns the action and what has become of the frame.
func (l *lab) runPlane(t *testing.T, d *Datapath, frame []byte) (action netlink.TcAct, out []byte) {
	t.Helper()
	l.gateway.do(t, func() error {
		result, changed, err := d.objs.Plane.Test(frame)
		action, out = netlink.TcAct(result), changed
		return err
	})
	return action, out
}

func TestRouterChecksHeaders(t *testing.T) {
	t.Parallel()
	const ipAt, bareFrame = 14, 54
	l := newLab(t, true)
	d := l.open(t, nil)
	intact := func([]byte) {}
	damagedFragment := strayFrame(4, func(ip []byte) { ip[6] = 0x20 })
	damagedFragment[ipAt+10]++
	for name, frame := range map[string][]byte{
		"truncated":        strayFrame(20, intact)[:bareFrame+19],
		"wrong version":    strayFrame(0, func(ip []byte) { ip[0] = 0x55 }),
		"damaged fragment": damagedFragment,
	} {
		if action, _ := l.runPlane(t, d, frame); action != netlink.TC_ACT_UNSPEC {
			t.Errorf("%s: action %v, want that the host gets the packet", name, action)
		}
	}
	for name, frame := range map[string][]byte{
		"padded":  append(strayFrame(0, intact), "filler"...),
		"BIG TCP": strayFrame(100, func(ip []byte) { clear(ip[2:4]) }),
	} {
		action, reset := l.runPlane(t, d, frame)
		length := binary.BigEndian.Uint16(reset[ipAt+2:])
		if action != netlink.TC_ACT_REDIRECT || len(reset) != bareFrame || length != bareFrame-ipAt {
			t.Errorf("%s: action %v for a frame of %d bytes with the IP length %d, want a bare RST", name, action, len(reset), length)
		}
	}
}

// TestOnlyServersHaveStrays sends an ACK to the port of a leg that does not exist. A host may translate such a port.
func TestOnlyServersHaveStrays(t *testing.T) {
	t.Parallel()
	const destinationPortAt = 36
	l := newLab(t, true)
	d := l.open(t, nil)
	for sender, want := range map[netip.Addr]netlink.TcAct{
		d.Services.byID[0].Servers[0].Address: netlink.TC_ACT_REDIRECT,
		netlab.IPv4(clientNet, 2):             netlink.TC_ACT_UNSPEC,
	} {
		frame := strayFrame(0, func(ip []byte) { copy(ip[12:], sender.AsSlice()) })
		binary.BigEndian.PutUint16(frame[destinationPortAt:], LegPorts.First)
		if action, _ := l.runPlane(t, d, frame); action != want {
			t.Errorf("from %v: action %v, want %v", sender, action, want)
		}
	}
}

func TestRouterCountsDrops(t *testing.T) {
	t.Parallel()
	const service = 1 // for IPv6
	for reason, cause := range map[string]func(*testing.T, *lab, *Datapath, net.Conn){
		"expired": func(t *testing.T, l *lab, d *Datapath, _ net.Conn) {
			const ttlAt, reservedAt, raised = 8, 46, 0x08
			frame := strayFrame(0, func(ip []byte) { ip[ttlAt] = 32 })
			frame[reservedAt] |= raised
			l.runPlane(t, d, frame)
		},
		"moving": func(_ *testing.T, _ *lab, d *Datapath, _ net.Conn) { d.Roles.Pause(service, math.MaxInt64) },
		"no_lease": func(t *testing.T, _ *lab, d *Datapath, _ net.Conn) {
			labtest.Must(t, d.RuntimeSettings.SetLease(service, 1))
		},
		"unsent": func(t *testing.T, l *lab, _ *Datapath, _ net.Conn) {
			l.gateway.run(t, "tc qdisc add dev eth1 root pfifo limit 0")
		},
		"malformed": func(t *testing.T, l *lab, d *Datapath, _ net.Conn) {
			l.runPlane(t, d, strayFrame(0, func(ip []byte) { ip[6] = 0x10 })) // a fragment of a huge datagram
		},
		"no_daemon": func(t *testing.T, l *lab, d *Datapath, _ net.Conn) {
			const flagsAt, syn = 47, 2
			labtest.Must(t, d.objs.Listeners.Delete(uint32(0)))
			frame := strayFrame(0, func([]byte) {})
			frame[flagsAt] = syn
			l.runPlane(t, d, frame)
		},
	} {
		t.Run(reason, func(t *testing.T) {
			t.Parallel()
			l := newLab(t, true)
			d := l.open(t, nil)
			l.echo(t)
			c := l.client.dial(t, netip.AddrPortFrom(vip6, port))
			echo(t, c, "passes")
			if n := drops(t, d, reason); n > 0 {
				t.Fatalf("%d drops without a cause", n)
			}
			cause(t, l, d, c)
			_, err := c.Write([]byte("more"))
			labtest.Must(t, err)
			labtest.WaitFor(t, func() bool { return drops(t, d, reason) > 0 })
		})
	}
}
