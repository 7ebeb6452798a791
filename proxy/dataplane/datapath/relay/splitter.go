package relay

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/proxy/dataplane/datapath/netdev"
)

// splitter is the macvlan on InName at which the kernel segments the packets that the data plane cuts (proxy/dataplane/bpf/tc/cut.h).
const splitter = "sttcp-split"

// splitSize is the size above which the splitter segments a packet whose number of segments is unknown. The kernel refuses much lower
// values.
const splitSize = 576

// openSplitter creates the splitter if necessary and makes the splitter and InName accept only single segments.
func (p *VethPair) openSplitter(h *netlink.Handle) error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = splitter
	attrs.ParentIndex = p.In
	if err := h.LinkAdd(&netlink.Macvlan{LinkAttrs: attrs}); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("create interface %s, which needs the kernel module macvlan: %w", splitter, err)
	}
	l, err := h.LinkByName(splitter)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", splitter, err)
	}
	p.Splitter = l.Attrs().Index
	// The TSO of a macvlan cannot be switched off.
	err = errors.Join(h.LinkSetGSOMaxSegs(l, 1), h.LinkSetGSOMaxSize(l, splitSize), netdev.SwitchOffTSO(p.Socket, InName))
	if err != nil {
		return fmt.Errorf("set offloads on %s, %s: %w", splitter, InName, err)
	}
	return netdev.SetUpWithoutAddress(h, splitter)
}
