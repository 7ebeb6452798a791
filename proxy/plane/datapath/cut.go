package datapath

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// splitter is the macvlan on relayIn at which the kernel segments the packets that the data plane cuts (proxy/plane/bpf/tc/cut.h).
const splitter = "sttcp-split"

// splitSize is the size from which the splitter segments a packet whose number of segments is unknown. The kernel refuses
// much lower values.
const splitSize = 576

// cutFilterName is the name of the filters with the program `cut`.
const cutFilterName = "sttcp_cut"

// openSplitter creates the splitter if necessary, and makes the splitter and relayIn accept only single segments.
func (r *relay) openSplitter(h *netlink.Handle) error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = splitter
	attrs.ParentIndex = r.in
	if err := h.LinkAdd(&netlink.Macvlan{LinkAttrs: attrs}); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("make interface %s, which needs the kernel module macvlan: %w", splitter, err)
	}
	l, err := h.LinkByName(splitter)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", splitter, err)
	}
	r.splitter = l.Attrs().Index
	// The TSO of a macvlan cannot be switched off.
	err = errors.Join(h.LinkSetGSOMaxSegs(l, 1), h.LinkSetGSOMaxSize(l, splitSize), ethtool{socket: r.socket}.switchOffTSO(relayIn))
	if err != nil {
		return fmt.Errorf("set offloads of %s, %s: %w", splitter, relayIn, err)
	}
	return setUpWithoutAddress(h, splitter)
}

// attachCut attaches the program `cut` where it is missing.
func (r *relay) attachCut(h *netlink.Handle, cut *ebpf.Program) error {
	id, err := idOf(cut)
	if err != nil {
		return err
	}
	for _, place := range []filterPlace{
		{r.in, netlink.HANDLE_MIN_EGRESS, cutFilterName},
		{r.out, netlink.HANDLE_MIN_INGRESS, cutFilterName},
	} {
		filter, err := place.find(h)
		if filter == nil || filter.Id != int(id) {
			err = errors.Join(err, place.attach(h, cut))
		}
		if err != nil {
			return err
		}
	}
	return nil
}
