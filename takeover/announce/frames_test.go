package announce

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
)

var (
	here = mac{2, 0, 0, 0, 0, 1}
	ip4  = netip.MustParseAddr("10.9.0.100")
	ip6  = netip.MustParseAddr("fd09::1:203:405")
)

// TestARPFrames decodes the ARP frames with gopacket and checks their fields.
func TestARPFrames(t *testing.T) {
	announced := claims(ip4, here)
	for i, c := range []struct {
		frame           []byte
		to              mac
		op              uint16
		sender          netip.Addr
		target          mac
		targetIP, reply netip.Addr
	}{
		{announced[0], broadcast, layers.ARPRequest, ip4, mac{}, ip4, ip4},
		{announced[1], broadcast, layers.ARPReply, ip4, here, ip4, ip4},
	} {
		p := gopacket.NewPacket(c.frame, layers.LayerTypeEthernet, gopacket.Default)
		eth, arp := p.Layer(layers.LayerTypeEthernet).(*layers.Ethernet), p.Layer(layers.LayerTypeARP).(*layers.ARP)
		if !bytes.Equal(eth.DstMAC, c.to[:]) || !bytes.Equal(eth.SrcMAC, here[:]) || arp.Operation != c.op ||
			!bytes.Equal(arp.SourceHwAddress, here[:]) || !bytes.Equal(arp.SourceProtAddress, c.sender.AsSlice()) ||
			!bytes.Equal(arp.DstHwAddress, c.target[:]) || !bytes.Equal(arp.DstProtAddress, c.targetIP.AsSlice()) || len(c.frame) != 42 {
			t.Errorf("frame %d: %v", i, p)
		}
	}
}

// TestNDPFrames decodes the neighbour advertisement with gopacket and checks its fields.
func TestNDPFrames(t *testing.T) {
	for i, c := range []struct {
		frame  []byte
		to     string // MAC address, IP address
		src    netip.Addr
		kind   layers.ICMPv6TypeCode
		flags  string
		option string
	}{
		{claims(ip6, here)[0], "33:33:00:00:00:01 ff02::1", ip6, layers.CreateICMPv6TypeCode(136, 0), "\x20", "\x02"},
	} {
		p := gopacket.NewPacket(c.frame, layers.LayerTypeEthernet, gopacket.Default)
		eth, ip := p.Layer(layers.LayerTypeEthernet).(*layers.Ethernet), p.Layer(layers.LayerTypeIPv6).(*layers.IPv6)
		icmp := p.Layer(layers.LayerTypeICMPv6).(*layers.ICMPv6)
		if got := eth.DstMAC.String() + " " + ip.DstIP.String(); got != c.to || !ip.SrcIP.Equal(c.src.AsSlice()) || ip.HopLimit != 255 || icmp.TypeCode != c.kind {
			t.Errorf("frame %d: %v", i, p)
		}
		want := c.flags + "\x00\x00\x00" + string(ip6.AsSlice()) + c.option + "\x01" + string(here[:])
		if got := string(c.frame[14+40+4:]); got != want {
			t.Errorf("frame %d: contents %q, want %q", i, got, want)
		}
		if err := icmp.SetNetworkLayerForChecksum(ip); err != nil {
			t.Fatal(err)
		}
		if err, sum := icmp.VerifyChecksum(); err != nil || !sum.Valid {
			t.Errorf("frame %d: checksum %+v, %v", i, sum, err)
		}
	}
}
