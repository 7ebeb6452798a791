package hostile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/dataplane/datapath/relay"
)

// forger sends and receives packets without its host's TCP.
type forger struct {
	w        *world.World
	address  netip.Addr
	in       *net.IPConn
	out      int
	lastPort layers.TCPPort
}

func newForger(w *world.World, h *lab.Host) *forger {
	f := &forger{w: w, address: h.Addr4()}
	_, err := h.DropLeaving("meta mark 0 meta l4proto tcp") // the host's TCP would reset the forged connections
	w.Must(err, h.Do(func() (err error) {
		if f.in, err = net.ListenIP("ip4:tcp", nil); err != nil {
			return err
		}
		if f.out, err = unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW); err != nil {
			return err
		}
		return unix.SetsockoptInt(f.out, unix.SOL_SOCKET, unix.SO_MARK, 1)
	}))
	w.Cleanup(func() { _ = errors.Join(f.in.Close(), unix.Close(f.out)) })
	return f
}

// checksum says how a segment's TCP checksum is computed.
type checksum int

const (
	correct checksum = iota
	wrong
	pseudoHeader // only the sum of the pseudo-header, as if a network card would complete the checksum
)

// segment is a TCP segment to the virtual IP.
type segment struct {
	layers.TCP
	payload  []byte
	ttl      uint8
	checksum checksum

	claimsRaisedTTL bool // it has the reserved bit with which a gateway marks a packet whose TTL it has raised
}

const (
	usualTTL = 64
	ipLength = 20
)

func (f *forger) header(protocol layers.IPProtocol, ttl uint8) *layers.IPv4 {
	return &layers.IPv4{Version: 4, TTL: ttl, Protocol: protocol, Flags: layers.IPv4DontFragment, SrcIP: f.address.AsSlice(), DstIP: lab.VIP4.AsSlice()}
}

func (f *forger) serialize(all ...gopacket.SerializableLayer) []byte {
	buffer := gopacket.NewSerializeBuffer()
	f.w.Must(gopacket.SerializeLayers(buffer, gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true}, all...))
	return buffer.Bytes()
}

func (f *forger) transmit(packet []byte) {
	f.w.Must(unix.Sendto(f.out, packet, 0, &unix.SockaddrInet4{Addr: lab.VIP4.As4()}))
}

func (f *forger) send(s segment) {
	const addressesAt, checksumAt = 12, ipLength + 16
	ip := f.header(layers.IPProtocolTCP, s.ttl)
	f.w.Must(s.SetNetworkLayerForChecksum(ip))
	packet := f.serialize(ip, &s.TCP, gopacket.Payload(s.payload))
	if s.claimsRaisedTTL {
		markAsRaised(packet)
	}
	switch s.checksum {
	case correct:
	case wrong:
		packet[checksumAt] ^= 1
	case pseudoHeader:
		pseudo := binary.BigEndian.AppendUint16([]byte{0, unix.IPPROTO_TCP}, uint16(len(packet)-ipLength))
		binary.BigEndian.PutUint16(packet[checksumAt:], ^relay.Checksum(append(pseudo, packet[addressesAt:ipLength]...)))
	}
	f.transmit(packet)
}

// markAsRaised sets the first reserved bit of the TCP header, and corrects the checksum (RFC 1624).
func markAsRaised(packet []byte) {
	const reservedAt, checksumAt, raised = ipLength + 12, ipLength + 16, 0x08
	packet[reservedAt] |= raised
	binary.BigEndian.PutUint16(packet[checksumAt:], relay.Checksum([]byte{^packet[checksumAt], ^packet[checksumAt+1], raised, 0}))
}

// forgedConn has the numbers of a connection whose SYN the gateway has answered.
type forgedConn struct {
	port, service layers.TCPPort
	first         uint32 // number of the first byte of the requests
	expected      uint32 // number of the first byte of the responses
}

// firstTimestamp is the timestamp of each SYN.
const firstTimestamp = 1 << 20

// segment returns an ordinary ACK at the beginning of both streams.
func (c forgedConn) segment() segment {
	s := segment{SrcPort: c.port, DstPort: c.service, Seq: c.first, Ack: c.expected, ACK: true, Window: 60_000, ttl: usualTTL}
	s.stamp(firstTimestamp)
	return s
}

func (s *segment) stamp(timestamp uint32) {
	withoutEcho := binary.BigEndian.AppendUint64(nil, uint64(timestamp)<<32)
	s.Options = []layers.TCPOption{{OptionType: layers.TCPOptionKindTimestamps, OptionData: withoutEcho}}
}

// open sends a SYN from a new port, and waits for the reply. It returns false if the gateway refuses the connection.
func (f *forger) open(service layers.TCPPort, iss uint32, ttl uint8) (c forgedConn, isAccepted bool) {
	f.lastPort = max(f.lastPort+1, 1024)
	c = forgedConn{port: f.lastPort, service: service, first: iss + 1}
	syn := c.segment()
	syn.Seq, syn.SYN, syn.ACK, syn.ttl = iss, true, false, ttl
	syn.Options = append(syn.Options, layers.TCPOption{OptionType: layers.TCPOptionKindSACKPermitted})
	f.send(syn)
	reply := f.await(c, fmt.Sprint("the reply to a SYN with a TTL of ", ttl), func(r *layers.TCP) bool { return r.SYN || r.RST })
	c.expected = reply.Seq + 1
	return c, reply.SYN
}

// await returns the next segment of a connection for which matches is true. It discards all other segments.
func (f *forger) await(c forgedConn, what string, matches func(*layers.TCP) bool) *layers.TCP {
	f.w.Helper()
	f.w.Must(f.in.SetReadDeadline(time.Now().Add(world.Patience / 9)))
	for packet := make([]byte, 1<<16); ; {
		n, _, err := f.in.ReadFrom(packet)
		if err != nil {
			f.w.Fatalf("wait for %s: %v", what, err)
		}
		var r layers.TCP
		if r.DecodeFromBytes(packet[:n], gopacket.NilDecodeFeedback) == nil && r.DstPort == c.port && matches(&r) {
			return &r
		}
	}
}

// reportError sends an ICMP error about a segment of the responses.
func (f *forger) reportError(c forgedConn, kind layers.ICMPv4TypeCode, mtu uint16) {
	quotedIP := f.header(layers.IPProtocolTCP, usualTTL)
	quotedIP.SrcIP, quotedIP.DstIP = quotedIP.DstIP, quotedIP.SrcIP
	quoted := &layers.TCP{SrcPort: c.service, DstPort: c.port, Seq: c.expected}
	f.w.Must(quoted.SetNetworkLayerForChecksum(quotedIP))
	f.transmit(f.serialize(f.header(layers.IPProtocolICMPv4, usualTTL), &layers.ICMPv4{TypeCode: kind, Seq: mtu}, quotedIP, quoted))
}
