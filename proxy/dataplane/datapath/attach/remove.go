package attach

import (
	"errors"
	"slices"

	"github.com/vishvananda/netlink"

	"sttcp/proxy/dataplane/datapath/bpffs"
	"sttcp/proxy/dataplane/datapath/netdev"
	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/takeover/hostnet"
)

// ownPairs are the veth pairs that a daemon of any version may have left behind. The kernel deletes the splitter together with
// relay.InName.
var ownPairs = [][2]string{{relay.OutName, relay.InName}, {"sttcp-cut", "sttcp-cut-in"}}

// RemoveAll detaches the data plane from all interfaces and then deletes its veth pairs. It continues after an error.
func RemoveAll(h *netlink.Handle, dir bpffs.Dir) (removed []string, err error) {
	links, err := hostnet.Links(h)
	for _, l := range links {
		isDetached, detachErr := Detach(h, dir, l.Attrs().Index)
		err = errors.Join(err, detachErr)
		if isDetached {
			removed = append(removed, "the data plane on "+l.Attrs().Name)
		}
	}
	for _, ends := range ownPairs {
		if i := slices.IndexFunc(links, func(l netlink.Link) bool { return l.Attrs().Name == ends[0] }); i >= 0 {
			deleteErr := netdev.UnlessGone(h.LinkDel(links[i]))
			err = errors.Join(err, deleteErr)
			if deleteErr == nil {
				removed = append(removed, "the interfaces "+ends[0]+" and "+ends[1])
			}
		}
	}
	return removed, err
}

// Detach removes the data plane's filter and tcx link from an interface. isDetached is false if the interface had neither.
func Detach(h *netlink.Handle, dir bpffs.Dir, ifindex int) (isDetached bool, err error) {
	pins := linkPins(dir)
	hadFilter, filterErr := removeFilter(h, ifindex)
	if !hadFilter && !pins.hasLink(ifindex) {
		return false, filterErr
	}
	linkErr := pins.detachLink(ifindex)
	return linkErr == nil, errors.Join(filterErr, linkErr)
}
