package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"
)

const (
	// interruptDelay is how long a busy card collects frames.
	interruptDelay = 50 * time.Microsecond
	// portQueue is the number of packets that wait in the switch while a card's ring is full.
	portQueue = 1 << 16
)

// hasBackPressure reports whether a veth stops its sender's queue while its ring of 256 frames is full, as it does since
// Linux 6.16. An older veth drops the frames, and a single burst of a server fills the ring.
var hasBackPressure = sync.OnceValue(func() bool {
	var major, minor int
	release, _ := os.ReadFile("/proc/sys/kernel/osrelease") // an unknown kernel counts as old
	_, _ = fmt.Sscanf(string(release), "%d.%d", &major, &minor)
	return major > 6 || major == 6 && minor >= 16
})

// Cards says whether the gateways receive as through a network card: the cable carries single frames, the card delivers them in
// batches, and the kernel merges what it can (GRO). A plain veth instead delivers each of the sender's large packets at once.
type Cards int

const (
	// LosslessCards gives the gateways cards if this kernel can do so without losing frames, and otherwise plain veths.
	LosslessCards Cards = iota
	// AlwaysCards is for a test that tolerates losses, or has fewer than 256 frames in flight.
	AlwaysCards
	// NoCards is for a comparison with other hosts, because the lab's own processors do a card's work.
	NoCards
)

// hasCards reports whether the host's interfaces behave like network cards.
func (h *Host) hasCards() bool {
	isGateway := h.Router && h.Number != routerNumber
	cards := h.Lab.opt.Cards
	return isGateway && (cards == AlwaysCards || cards == LosslessCards && hasBackPressure())
}

// emulateCard makes a veth of the host behave like a network card. port is the veth's other end.
func (h *Host) emulateCard(card, port string) error {
	atSwitch := fmt.Sprintf("ethtool -K %s tso off; tc qdisc add dev %[1]s root pfifo limit %d", port, portQueue)
	atHost := fmt.Sprintf("ethtool -K %s gro on; cd /sys/class/net/%[1]s; echo %d >gro_flush_timeout; echo 2 >napi_defer_hard_irqs",
		card, interruptDelay.Nanoseconds())
	return errors.Join(h.Lab.net.configure(atSwitch), h.configure(atHost))
}

// removeCards lets the gateways' cables carry large packets again. A card would reorder the segments of each large packet from a
// relay, because only the last segment still belongs to the relay's socket, and GRO takes that segment for another flow.
func (l *Lab) removeCards() (err error) {
	for _, h := range l.Hosts {
		for i := range h.Networks {
			if h.hasCards() {
				err = errors.Join(err, l.net.configure(fmt.Sprintf("ethtool -K %s tso on", h.port(i))))
			}
		}
	}
	l.opt.Cards = NoCards
	return err
}

// PinFrames makes one processor deliver all frames that the host sends on its first cable. Otherwise each frame waits at the
// processor that has sent it, so the lab itself reorders a few frames.
func (h *Host) PinFrames(processor int) error {
	return h.Lab.net.configure(fmt.Sprintf("echo %x | tee /sys/class/net/%s/queues/rx-*/rps_cpus", 1<<processor, h.port(0)))
}

// PinArrivals makes one processor handle all frames that arrive on the host's first cable, as a card's interrupt would.
func (h *Host) PinArrivals(processor int) error {
	return h.configure(fmt.Sprintf("echo %x | tee /sys/class/net/eth0/queues/rx-*/rps_cpus", 1<<processor))
}

// configure runs a shell script that sees the host's interfaces in /sys.
func (h *Host) configure(script string) error {
	_, err := h.Run(context.Background(), "ip", "netns", "exec", h.Namespace, "sh", "-ec", script)
	return err
}
