package announce

import (
	"net/netip"
	"slices"
	"time"

	"sttcp/takeover/vip"
)

const (
	maxLookups  = 1024 // peers whose routes are looked up
	maxRequests = 256  // frames per round; each is a broadcast
)

// peerPauses are the pauses before the rounds of ContactPeers. The later rounds replace lost packets, and outlast a late route.
var peerPauses = []time.Duration{0, time.Second, 2 * time.Second, 4 * time.Second, 8 * time.Second}

// ContactPeers supplements Announce after a takeover. It returns immediately and runs in the background for 15 s or until Stop.
//
// Some hosts ignore gratuitous ARP, but every host learns from a request for its own address. The default routers and the next hops towards
// peers are therefore sent such a request from each of addrs. If there are too many, the first peers are preferred. The clients of the lost
// connections receive a reset; see provokeResets.
func (a *Announcer) ContactPeers(addrs []vip.Addr, peers []netip.Addr, lost []Connection) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.closed {
		a.running.Go(func() { a.contactPeers(locations(addrs), peers, lost) })
	}
}

func (a *Announcer) contactPeers(own []interfaceAddr, peers []netip.Addr, lost []Connection) {
	neighbours := hopsTo(slices.Concat([]netip.Addr{anywhere4, anywhere6}, peers))
	for _, pause := range peerPauses {
		select {
		case <-a.done:
			return
		case <-time.After(pause):
		}
		if !slices.ContainsFunc(own, a.isAnnounced) {
			return
		}
		a.ask(neighbours, own)
		if err := provokeResets(lost); err != nil {
			a.log.Warn("some clients of the previous gateway may not receive a reset", "error", err)
		}
	}
}

func (a *Announcer) isAnnounced(s interfaceAddr) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.current[s] != nil
}

// hopsTo returns the next hops towards the first maxLookups different peers.
func hopsTo(peers []netip.Addr) (hops []neighbourAddr) {
	seen := map[netip.Addr]bool{}
	for _, peer := range peers {
		if len(seen) == maxLookups {
			break
		}
		if seen[peer] || !peer.IsValid() {
			continue
		}
		seen[peer] = true
		if next, exists := hopTo(peer, ""); exists && !slices.Contains(hops, next) {
			hops = append(hops, next)
		}
	}
	return hops
}

// ask sends each neighbour a request from each of this host's addresses on its link. Interface errors are ignored here, because the
// announcements log them.
func (a *Announcer) ask(neighbours []neighbourAddr, own []interfaceAddr) {
	devices := make([]device, len(own))
	for i, from := range own {
		devices[i], _ = a.wire.device(from.iface)
	}
	sent := 0
	for _, to := range neighbours {
		for i, from := range own {
			sharesNetwork := devices[i].index == to.link && from.ip.Is4() == to.ip.Is4()
			if sharesNetwork && sent < maxRequests && a.isAnnounced(from) {
				_ = a.wire.send(devices[i], request(to.ip, from.ip, devices[i].mac))
				sent++
			}
		}
	}
}
