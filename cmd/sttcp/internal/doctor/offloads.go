package doctor

import (
	"fmt"

	"github.com/vishvananda/netlink"

	"sttcp/proxy/dataplane/datapath/attach"
	"sttcp/proxy/dataplane/datapath/netdev"
	"sttcp/takeover/hostnet"
)

// offloads finds the harmful offloads that the gateway cannot switch off.
func offloads(h *checkInput) []finding {
	if h.isWitness() {
		return nil
	}
	harmful, err := netdev.HarmfulOffloads()
	if err != nil {
		return []finding{warn("permit the SIOCETHTOOL ioctl, and run ethtool -K INTERFACE lro off",
			"large receive offload (LRO) may be on, which stalls transfers (%v)", err)}
	}
	if harmful == nil {
		return []finding{ok("large receive offload (LRO) is off")}
	}
	plane, _ := attach.ProgramID() // foreignPrograms reports errors
	var out []finding
	for _, o := range harmful {
		out = append(out, offloadFinding(o, plane != 0))
	}
	return out
}

func offloadFinding(o netdev.Offload, gatewayRuns bool) finding {
	const problem = "receive offload %s is enabled on %s, so transfers through this interface stall"
	switch {
	case o.IsFixed:
		return fail("the driver does not allow changing it; switch LRO off on the underlying card, in the driver's options, "+
			"or in the hypervisor", problem, o.Feature, o.Interface)
	case gatewayRuns:
		return fail(fmt.Sprintf("the gateway has not disabled it; try ethtool -K %s %s off, and see dmesg", o.Interface, o.Feature),
			problem, o.Feature, o.Interface)
	}
	return ok("the gateway will switch off receive offload %s on %s", o.Feature, o.Interface)
}

// bigTCP finds interfaces that merge received segments into longer packets than an IP header can describe.
func bigTCP(h *checkInput) (out []finding) {
	const usual = 64 << 10
	if h.isWitness() {
		return nil
	}
	links, _ := hostnet.Links(&netlink.Handle{}) // offloads reports errors
	for _, link := range links {
		if a := link.Attrs(); max(a.GROMaxSize, a.GROIPv4MaxSize) > usual {
			out = append(out, warn(fmt.Sprintf("ip link set %s gro_max_size %d", a.Name, usual),
				"%s merges received packets beyond 64 KiB (BIG TCP), so fast connections can break or lose their protection", a.Name))
		}
	}
	return out
}
