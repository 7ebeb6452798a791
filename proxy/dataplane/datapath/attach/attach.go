// Package attach attaches the data plane's programs to interfaces and to the network namespace, and removes them again.
//
// The data plane receives an interface's packets through a tcx link if the kernel supports tcx (tcx.go), and otherwise through a tc filter
// (filter.go). The data plane's own veth pair always has the filter, because no other program competes there; see ProgramID.
package attach

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"

	"sttcp/proxy/dataplane/datapath/bpffs"
	"sttcp/proxy/dataplane/datapath/netdev"
	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/takeover/hostnet"
)

// Hooks attaches the programs of one daemon to interfaces.
type Hooks struct {
	net      *netlink.Handle
	pins     linkPins
	vethPair *relay.VethPair
	program  *ebpf.Program
	id       ebpf.ProgramID
	cut      *ebpf.Program
	hasTCX   bool
}

// NewHooks returns the hooks for the programs `plane` and `cut`. It attaches nothing.
func NewHooks(h *netlink.Handle, pins bpffs.Dir, own *relay.VethPair, plane, cut *ebpf.Program) (Hooks, error) {
	id, err := idOf(plane)
	return Hooks{net: h, pins: linkPins(pins), vethPair: own, program: plane, id: id, cut: cut, hasTCX: HasTCX()}, err
}

// AttachOnly attaches the data plane to the wanted interfaces and to its own, and detaches it from all other links. It returns the links
// to which it was not attached before.
func (h Hooks) AttachOnly(wanted map[int]bool, links []netlink.Link) (added []netlink.Link, err error) {
	errs := []error{h.pins.detachLinksExcept(wanted), h.AttachCut()}
	for _, l := range links {
		i := l.Attrs().Index
		if i == h.vethPair.In || wanted[i] {
			wasMissing, err := h.ensure(i)
			errs = append(errs, err)
			if wasMissing {
				added = append(added, l)
			}
		} else {
			_, err := removeFilter(h.net, i)
			errs = append(errs, err)
		}
		isRelay := i == h.vethPair.In || i == h.vethPair.Out || i == h.vethPair.Splitter
		if isRelay && l.Attrs().Flags&net.FlagUp == 0 {
			errs = append(errs, h.net.LinkSetUp(l))
		}
	}
	return added, errors.Join(errs...)
}

func idOf(program *ebpf.Program) (ebpf.ProgramID, error) {
	info, err := program.Info()
	if err != nil {
		return 0, fmt.Errorf("read the ID of the data plane: %w", err)
	}
	id, _ := info.ID() // all supported kernels have IDs
	return id, nil
}

func (h Hooks) usesTCX(ifindex int) bool { return h.hasTCX && ifindex != h.vethPair.In }

// ensure attaches the program to an interface unless it is already attached. wasMissing is false for an interface that is being deleted.
func (h Hooks) ensure(ifindex int) (wasMissing bool, err error) {
	if isAttached, err := h.isAttached(ifindex); isAttached || err != nil {
		return false, err
	}
	if err := h.Attach(ifindex); err != nil {
		return false, err
	}
	return h.isAttached(ifindex)
}

// isAttached reports whether this program, rather than a previous daemon's, is attached to an interface.
func (h Hooks) isAttached(ifindex int) (bool, error) {
	if h.usesTCX(ifindex) {
		programs, err := TCXPrograms(ifindex)
		return slices.Contains(programs, h.id), err
	}
	filter, err := planeFilter(ifindex).find(h.net)
	return filter != nil && filter.Id == int(h.id), err
}

// Attach attaches the program to an interface. It replaces a previous daemon's program without a gap in which packets would
// bypass the data plane.
func (h Hooks) Attach(ifindex int) error {
	if !h.usesTCX(ifindex) {
		return planeFilter(ifindex).attach(h.net, h.program)
	}
	if err := h.attachLink(ifindex); err != nil {
		return netdev.UnlessGone(fmt.Errorf("attach data plane to interface %d with tcx: %w", ifindex, err))
	}
	return nil
}

// ReplaceAll attaches this program wherever a previous daemon's program is attached.
func (h Hooks) ReplaceAll() error {
	links, err := hostnet.Links(h.net)
	if err != nil {
		return fmt.Errorf("replace data plane: %w", err)
	}
	var errs []error
	for _, l := range links {
		i := l.Attrs().Index
		filter, err := planeFilter(i).find(h.net)
		if filter != nil || h.pins.hasLink(i) {
			err = h.Attach(i)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// ProgramID returns the ID of the data plane in the caller's network namespace, or 0 if there is none. It reads the filter of the
// data plane's veth pair, because only CAP_SYS_ADMIN may read the name of a tcx program.
func ProgramID() (ebpf.ProgramID, error) {
	own, err := netlink.LinkByName(relay.InName)
	if err != nil {
		return 0, netdev.UnlessGone(fmt.Errorf("find interface %s: %w", relay.InName, err))
	}
	filter, err := planeFilter(own.Attrs().Index).find(&netlink.Handle{})
	if filter == nil {
		return 0, err
	}
	return ebpf.ProgramID(filter.Id), nil
}

// ProgramsBefore returns the names of other tc programs that see an interface's packets before the data plane, or would after a start. If
// such a program accepts, drops or redirects a packet, the data plane never sees it.
func ProgramsBefore(ifindex int) ([]string, error) {
	if HasTCX() {
		return tcxProgramsBefore(ifindex)
	}
	return filtersBefore(ifindex)
}

// Steer attaches the data plane's program `steer` to the network namespace. It removes the attachment of a previous daemon, which may be to
// another namespace if the gateway runs in a container.
func Steer(pins bpffs.Dir, steer *ebpf.Program) error {
	ns, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer ns.Close()
	l, err := link.AttachNetNs(int(ns.Fd()), steer)
	if err != nil {
		return fmt.Errorf("attach to network namespace: %w", err)
	}
	defer l.Close()
	path := filepath.Join(string(pins), "link_steer")
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return l.Pin(path)
}
