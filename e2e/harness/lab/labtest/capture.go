package labtest

import (
	"errors"
	"testing"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/afpacket"
	"github.com/gopacket/gopacket/layers"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
)

// Captured contains the frames that a host sends and receives on eth0, even if its firewall drops
// them. It keeps about the first 160 bytes of each frame.
type Captured struct {
	t       testing.TB
	ring    *afpacket.TPacket // shared with the kernel
	packets []gopacket.Packet
}

// Capture captures the packets of a host until the test ends.
func Capture(t testing.TB, h *lab.Host) *Captured {
	t.Helper()
	c := &Captured{t: t}
	err := h.Do(func() (err error) {
		// TPACKET version 2 delivers each frame at once, version 3 only full blocks.
		c.ring, err = afpacket.NewTPacket(afpacket.OptInterface("eth0"), afpacket.TPacketVersion2,
			afpacket.SocketRaw|unix.SOCK_CLOEXEC, afpacket.OptPollTimeout(0),
			afpacket.OptFrameSize(256), afpacket.OptBlockSize(1<<20), afpacket.OptNumBlocks(32)) // 131,072 frames
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.ring.Close)
	return c
}

// Packets returns all frames up to now. The test fails if the kernel had to drop some.
func (c *Captured) Packets() []gopacket.Packet {
	c.t.Helper()
	for {
		data, info, err := c.ring.ReadPacketData()
		if errors.Is(err, afpacket.ErrTimeout) { // the ring is empty
			break
		}
		if err != nil {
			c.t.Fatal(err)
		}
		p := gopacket.NewPacket(data, layers.LayerTypeEthernet, gopacket.NoCopy)
		p.Metadata().CaptureInfo = info
		c.packets = append(c.packets, p)
	}
	if stats, _, err := c.ring.SocketStats(); err != nil || stats.Drops() > 0 {
		c.t.Fatalf("the capture lost %d frames: %v", stats.Drops(), err)
	}
	return c.packets
}
