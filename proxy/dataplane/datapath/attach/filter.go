package attach

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/proxy/dataplane/datapath/netdev"
)

// Name and priority of the data plane's tc filter. Filters with lower priorities run before it.
// An upgrade and `sttcp cleanup` find the filter of another version by this name, so it must not change.
const (
	filterName     = "sttcp_plane"
	filterPriority = 10
)

// filterPlace identifies a tc filter of the data plane.
type filterPlace struct {
	ifindex int
	parent  uint32 // ingress or egress
	name    string
}

// planeFilter returns the place of the program `plane` on an interface.
func planeFilter(ifindex int) filterPlace {
	return filterPlace{ifindex, netlink.HANDLE_MIN_INGRESS, filterName}
}

// find returns the filter, or nil if there is none.
func (p filterPlace) find(h *netlink.Handle) (*netlink.BpfFilter, error) {
	all, err := h.FilterList(&netlink.GenericLink{Index: p.ifindex}, p.parent)
	if err != nil {
		return nil, netdev.UnlessGone(fmt.Errorf("list filters of interface %d: %w", p.ifindex, err))
	}
	for _, f := range all {
		if b, ok := f.(*netlink.BpfFilter); ok && b.Name == p.name {
			return b, nil
		}
	}
	return nil, nil
}

// clsact returns the qdisc that holds an interface's filters.
func clsact(ifindex int) netlink.Qdisc {
	return &netlink.GenericQdisc{
		LinkIndex: ifindex, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT,
		QdiscType: "clsact",
	}
}

// attach attaches a program. It replaces a previous daemon's filter atomically.
func (p filterPlace) attach(h *netlink.Handle, program *ebpf.Program) error {
	if err := h.QdiscAdd(clsact(p.ifindex)); err != nil && !errors.Is(err, unix.EEXIST) {
		return netdev.UnlessGone(fmt.Errorf("attach data plane to interface %d: add clsact: %w", p.ifindex, err))
	}
	filter := &netlink.BpfFilter{
		LinkIndex: p.ifindex, Parent: p.parent, Handle: 1, Priority: filterPriority, Protocol: unix.ETH_P_ALL,
		Fd: program.FD(), Name: p.name, DirectAction: true,
	}
	if err := h.FilterReplace(filter); err != nil {
		return netdev.UnlessGone(fmt.Errorf("attach data plane to interface %d: %w", p.ifindex, err))
	}
	return nil
}

// removeFilter removes the data plane's filter from an interface, if present. It also removes the clsact qdisc if nothing else uses it.
func removeFilter(h *netlink.Handle, ifindex int) (isRemoved bool, err error) {
	filter, err := planeFilter(ifindex).find(h)
	if filter == nil {
		return false, err
	}
	if err := h.FilterDel(filter); err != nil {
		return false, netdev.UnlessGone(fmt.Errorf("detach data plane from interface %d: %w", ifindex, err))
	}
	link := &netlink.GenericLink{Index: ifindex}
	in, inErr := h.FilterList(link, netlink.HANDLE_MIN_INGRESS)
	out, outErr := h.FilterList(link, netlink.HANDLE_MIN_EGRESS)
	if err := errors.Join(inErr, outErr); err != nil || len(in)+len(out) > 0 {
		return true, netdev.UnlessGone(err)
	}
	if err := h.QdiscDel(clsact(ifindex)); err != nil {
		return true, netdev.UnlessGone(fmt.Errorf("detach data plane from interface %d: delete clsact: %w", ifindex, err))
	}
	return true, nil
}

// filtersBefore is ProgramsBefore for a kernel without tcx.
func filtersBefore(ifindex int) (names []string, err error) {
	filters, err := netlink.FilterList(&netlink.GenericLink{Index: ifindex}, netlink.HANDLE_MIN_INGRESS)
	if err != nil {
		return nil, fmt.Errorf("list filters of interface %d: %w", ifindex, err)
	}
	for _, f := range filters {
		if f.Attrs().Priority >= filterPriority {
			continue
		}
		name := f.Type()
		if b, ok := f.(*netlink.BpfFilter); ok && b.Name != "" {
			name = b.Name
		}
		names = append(names, fmt.Sprintf("%s (priority %d)", name, f.Attrs().Priority))
	}
	return slices.Compact(names), nil // some types of filters are listed several times
}

// cutFilterName is the name of the filters with the program `cut`.
const cutFilterName = "sttcp_cut"

// AttachCut attaches the program `cut` where it is missing.
func (h Hooks) AttachCut() error {
	id, err := idOf(h.cut)
	if err != nil {
		return err
	}
	for _, place := range []filterPlace{
		{h.vethPair.In, netlink.HANDLE_MIN_EGRESS, cutFilterName},
		{h.vethPair.Out, netlink.HANDLE_MIN_INGRESS, cutFilterName},
	} {
		filter, err := place.find(h.net)
		if filter == nil || filter.Id != int(id) {
			err = errors.Join(err, place.attach(h.net, h.cut))
		}
		if err != nil {
			return err
		}
	}
	return nil
}
