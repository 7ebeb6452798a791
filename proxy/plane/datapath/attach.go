package datapath

import (
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The data plane gets an interface's packets by a tcx link if the kernel has tcx (tcx.go), and otherwise by a tc filter (filter.go).
// The data plane's own veth pair always has the filter, because no other program competes there, see ProgramID.

// Attach attaches the data plane to exactly these interfaces, and ignores those that no longer exist. It returns the names of
// the interfaces that had the data plane before, but from which something else had removed it. Call it in the gateway's
// network namespace.
func (d *Datapath) Attach(ifindexes []int) (missing []string, err error) {
	links, err := listLinks(d.net)
	if err != nil {
		return nil, fmt.Errorf("attach data plane: %w", err)
	}
	headers, hadPlane := map[uint32]uint8{}, map[int]bool{d.relay.in: true}
	for _, l := range links {
		if i := l.Attrs().Index; slices.Contains(ifindexes, i) {
			headers[uint32(i)] = linkHeaderOf(l)
			hadPlane[i] = d.objs.Interfaces.Lookup(uint32(i), new(uint8)) == nil
		}
	}
	errs := []error{replace(d.objs.Interfaces, headers), d.pins.detachLinksExcept(ifindexes), d.relay.attachCut(d.net, d.objs.Cut)}
	for _, l := range links {
		i := l.Attrs().Index
		if i == d.relay.in || slices.Contains(ifindexes, i) {
			wasMissing, err := d.hooks.ensure(i)
			errs = append(errs, err)
			if wasMissing && hadPlane[i] {
				missing = append(missing, l.Attrs().Name)
			}
		} else {
			_, err := removeFilter(d.net, i)
			errs = append(errs, err)
		}
		isRelay := i == d.relay.in || i == d.relay.out || i == d.relay.splitter
		if isRelay && l.Attrs().Flags&net.FlagUp == 0 {
			errs = append(errs, d.net.LinkSetUp(l))
		}
	}
	return missing, errors.Join(errs...)
}

func listLinks(h *netlink.Handle) ([]netlink.Link, error) {
	links, err := h.LinkList()
	for tries := 1; errors.Is(err, netlink.ErrDumpInterrupted) && tries <= 10; tries++ { // an interface has come or gone
		links, err = h.LinkList()
	}
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	return links, nil
}

// linkHeaderOf returns an interface's value in the map `interfaces`.
func linkHeaderOf(l netlink.Link) uint8 {
	if slices.Contains([]string{"ether", "loopback"}, l.Attrs().EncapType) {
		return uint8(planeConstantC_ETHERNET_HEADER)
	}
	return uint8(planeConstantC_NO_LINK_HEADER)
}

// hooks attaches a program to the ingress hooks of interfaces.
type hooks struct {
	net     *netlink.Handle
	pins    pinStore
	program *ebpf.Program
	id      ebpf.ProgramID
	own     int // the index of relayIn
	hasTCX  bool
}

// newHooks returns the hooks for the program that the loader has loaded.
func (l *loader) newHooks() (hooks, error) {
	id, err := idOf(l.objs.Plane)
	return hooks{net: l.net, pins: l.pins, program: l.objs.Plane, id: id, own: l.relay.in, hasTCX: hasTCX()}, err
}

func idOf(program *ebpf.Program) (ebpf.ProgramID, error) {
	info, err := program.Info()
	if err != nil {
		return 0, fmt.Errorf("read the ID of the data plane: %w", err)
	}
	id, _ := info.ID() // all supported kernels have IDs
	return id, nil
}

func (h hooks) usesTCX(ifindex int) bool { return h.hasTCX && ifindex != h.own }

// ensure attaches the program to an interface that lacks it. An interface that is being deleted does not count as lacking it.
func (h hooks) ensure(ifindex int) (wasMissing bool, err error) {
	if isAttached, err := h.isAttached(ifindex); isAttached || err != nil {
		return false, err
	}
	if err := h.attach(ifindex); err != nil {
		return false, err
	}
	return h.isAttached(ifindex)
}

// isAttached reports whether an interface has this program. The program of a former daemon does not count.
func (h hooks) isAttached(ifindex int) (bool, error) {
	if h.usesTCX(ifindex) {
		programs, err := tcxPrograms(ifindex)
		return slices.Contains(programs, h.id), err
	}
	filter, err := planeFilter(ifindex).find(h.net)
	return filter != nil && filter.Id == int(h.id), err
}

// attach attaches the program to an interface. It replaces a previous daemon's program without a gap in which packets would
// bypass the data plane.
func (h hooks) attach(ifindex int) error {
	if !h.usesTCX(ifindex) {
		return planeFilter(ifindex).attach(h.net, h.program)
	}
	if err := h.attachLink(ifindex); err != nil {
		return unlessGone(fmt.Errorf("attach data plane to interface %d by tcx: %w", ifindex, err))
	}
	return nil
}

// replaceAll attaches this program wherever a former daemon's program is attached.
func (h hooks) replaceAll() error {
	links, err := listLinks(h.net)
	if err != nil {
		return fmt.Errorf("replace data plane: %w", err)
	}
	var errs []error
	for _, l := range links {
		i := l.Attrs().Index
		filter, err := planeFilter(i).find(h.net)
		if filter != nil || h.pins.hasLink(i) {
			err = h.attach(i)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// ProgramID returns the ID of the data plane in the caller's network namespace, or 0 if there is none. It reads the filter of the
// data plane's veth pair, because only CAP_SYS_ADMIN may read the name of a tcx program.
func ProgramID() (ebpf.ProgramID, error) {
	relay, err := netlink.LinkByName(relayIn)
	if err != nil {
		return 0, unlessGone(fmt.Errorf("find interface %s: %w", relayIn, err))
	}
	filter, err := planeFilter(relay.Attrs().Index).find(&netlink.Handle{})
	if filter == nil {
		return 0, err
	}
	return ebpf.ProgramID(filter.Id), nil
}

// ProgramsBefore returns the names of other tc programs that get an interface's packets before the data plane, or would after a
// start. If such a program accepts, drops or redirects a packet, the data plane does not get the packet.
func ProgramsBefore(ifindex int) ([]string, error) {
	if hasTCX() {
		return tcxProgramsBefore(ifindex)
	}
	return filtersBefore(ifindex)
}

// unlessGone returns err, or nil if the error is that the interface no longer exists.
func unlessGone(err error) error {
	if errors.Is(err, unix.ENODEV) || errors.As(err, new(netlink.LinkNotFoundError)) {
		return nil
	}
	return err
}
