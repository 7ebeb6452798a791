package doctor

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/dataplane/datapath/attach"
)

// capable reports whether the calling thread has one of these capabilities.
func capable(caps ...int) bool {
	var data [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &data[0])
	return err != nil || slices.ContainsFunc(caps, func(c int) bool { return data[c/32].Effective&(1<<(c%32)) != 0 })
}

// Capabilities returns an error with a remedy if the calling thread is missing a capability that a gateway needs.
func Capabilities() error {
	has := map[string]bool{
		"CAP_NET_ADMIN": capable(unix.CAP_NET_ADMIN), "CAP_BPF": capable(unix.CAP_BPF, unix.CAP_SYS_ADMIN),
		"CAP_NET_RAW": capable(unix.CAP_NET_RAW), "CAP_PERFMON": capable(unix.CAP_PERFMON, unix.CAP_SYS_ADMIN),
	}
	if maps.DeleteFunc(has, func(_ string, there bool) bool { return there }); len(has) == 0 {
		return nil
	}
	return fmt.Errorf("this process lacks %s: run as root, or with AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW CAP_BPF CAP_PERFMON; "+
		"in a container, add them with --cap-add",
		strings.Join(slices.Sorted(maps.Keys(has)), ", "))
}

// tryPlane loads the data plane only once, because the verifier is slow and the kernel stays the same.
var tryPlane = sync.OnceValue(datapath.Supported)

// planePrograms checks whether the kernel loads and attaches the data plane's programs. The trial needs its own network
// namespace, and therefore CAP_SYS_ADMIN, which a gateway does not need.
func planePrograms(*checkInput) []finding {
	if err := Capabilities(); err != nil {
		return []finding{fail("", "%v", err)}
	}
	if !capable(unix.CAP_SYS_ADMIN) {
		return []finding{ok("this process has the capabilities of a gateway (loading the data plane is not attempted without CAP_SYS_ADMIN)")}
	}
	if err := tryPlane(); err != nil {
		return []finding{fail("check the kernel against docs/HOST.md; modprobe -a veth macvlan sch_ingress cls_bpf",
			"the data plane failed to load (%v)", err)}
	}
	return []finding{ok("the data plane loads")}
}

// foreignPrograms finds tc and XDP programs, such as those of Cilium, that receive packets before the data plane. There is no way to tell
// whether they pass the packets on.
func foreignPrograms(h *checkInput) []finding {
	var out []finding
	for _, name := range h.links {
		link, err := netlink.LinkByName(name)
		if err != nil {
			continue
		}
		ahead, err := attach.ProgramsBefore(link.Attrs().Index)
		if err != nil {
			return []finding{warn("run as root", "cannot list tc programs (%v)", err)}
		}
		if x := link.Attrs().Xdp; x != nil && x.Attached {
			ahead = append(ahead, "an XDP program")
		}
		if len(ahead) > 0 {
			out = append(out, warn("it must let the services' packets through (TC_ACT_UNSPEC, TCX_NEXT, XDP_PASS); "+
				"sttcp reload puts the data plane before a tcx program (tc filter show dev "+name+" ingress; bpftool net)",
				"%s receives the packets of %s before the data plane", strings.Join(ahead, ", "), name))
		}
	}
	if out == nil {
		out = append(out, ok("no other tc or XDP program runs before the data plane"))
	}
	return out
}

// conntrackRoom checks whether the host's connection tracking has room. If its table is full, the
// kernel drops the first packet of each new connection.
func conntrackRoom(h *checkInput) []finding {
	const key = "net/netfilter/nf_conntrack_max"
	n, there := h.sysctl("net/netfilter/nf_conntrack_count")
	most, _ := h.sysctl(key)
	switch {
	case !there || most == 0:
		return nil // connection tracking is off
	case n > most/10*9:
		return []finding{fail(set(key, 4*most), "connection tracking is full (%d of %d): new connections are being dropped", n, most)}
	}
	return []finding{ok("connection tracking has room (%d of %d)", n, most)}
}

// planeLinks finds virtual IPs and servers behind a member of a bridge or bond. The data plane receives
// packets only from the bridge or bond itself.
func planeLinks(h *checkInput) []finding {
	var out []finding
	check := func(name, what string) {
		link, err := netlink.LinkByName(name)
		if err == nil && link.Attrs().MasterIndex != 0 { // interfaces reports errors
			out = append(out, fail("use the bridge or bond instead",
				"%s is reached via %s, which is a member of a bridge or bond", what, name))
		}
	}
	for _, a := range h.addresses() {
		check(a.Interface, "virtual IP "+a.Address.String())
	}
	for _, s := range h.servers() {
		if name, err := outgoing(s.Address); err == nil { // serverRoutes reports errors
			check(name, s.String())
		}
	}
	if out == nil {
		out = append(out, ok("the data plane reaches virtual IPs and servers"))
	}
	return out
}
