package attach

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"

	"sttcp/proxy/dataplane/datapath/bpffs"
	"sttcp/proxy/dataplane/datapath/netdev"
)

// Since Linux 6.6, each interface has a list of tcx programs, which run before all tc filters. The data plane attaches at the
// head of the list, because many programs do not pass an accepted packet on to the next program. The data plane's links are
// pinned, so that they outlive the daemon.

// HasTCX reports whether the kernel has tcx.
func HasTCX() bool {
	const loopback = 1 // the index in every network namespace
	_, err := TCXPrograms(loopback)
	return err == nil
}

// TCXPrograms returns the tcx programs of an interface, in the order in which they get an incoming packet.
func TCXPrograms(ifindex int) (ids []ebpf.ProgramID, err error) {
	found, err := link.QueryPrograms(link.QueryOptions{Target: ifindex, Attach: ebpf.AttachTCXIngress})
	if err != nil {
		return nil, netdev.UnlessGone(fmt.Errorf("list tcx programs of interface %d: %w", ifindex, err))
	}
	for _, program := range found.Programs {
		ids = append(ids, program.ID)
	}
	return ids, nil
}

// linkPins is the directory with the pins of the data plane's tcx links.
type linkPins bpffs.Dir

// linkPinPrefix is followed by the index of the interface.
const linkPinPrefix = "link_tcx_"

func (pins linkPins) linkPin(ifindex int) string {
	return filepath.Join(string(pins), linkPinPrefix+strconv.Itoa(ifindex))
}

func (pins linkPins) hasLink(ifindex int) bool {
	_, err := os.Stat(pins.linkPin(ifindex))
	return err == nil
}

// attachLink makes the program the first tcx program of an interface.
func (h Hooks) attachLink(ifindex int) error {
	if isUpdated, err := h.updateFirstLink(ifindex); isUpdated || err != nil {
		return err
	}
	first, err := link.AttachTCX(link.TCXOptions{Interface: ifindex, Program: h.program, Attach: ebpf.AttachTCXIngress, Anchor: link.Head()})
	if err != nil {
		return err
	}
	defer first.Close()
	if err := h.pins.detachLink(ifindex); err != nil {
		return err
	}
	return first.Pin(h.pins.linkPin(ifindex))
}

// updateFirstLink atomically replaces the program in a previous daemon's link, if that link is still first on the interface.
// It may not be: another program may have attached in front, or the link may belong to the network namespace of an earlier
// container.
func (h Hooks) updateFirstLink(ifindex int) (isUpdated bool, err error) {
	programs, err := TCXPrograms(ifindex)
	if len(programs) == 0 || !h.pins.hasLink(ifindex) {
		return false, err
	}
	prev, err := link.LoadPinnedLink(h.pins.linkPin(ifindex), nil)
	if err != nil {
		return false, err
	}
	defer prev.Close()
	info, err := prev.Info()
	if err != nil || info.Program != programs[0] {
		return false, err
	}
	return true, prev.Update(h.program)
}

// detachLink removes the data plane's link from an interface, if there is one. It detaches explicitly, because unpinning
// alone takes effect only later.
func (pins linkPins) detachLink(ifindex int) error {
	pinned, err := link.LoadPinnedLink(pins.linkPin(ifindex), nil)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = errors.Join(pinned.Detach(), pinned.Unpin(), pinned.Close())
	}
	if err != nil {
		return fmt.Errorf("detach data plane from interface %d: %w", ifindex, err)
	}
	return nil
}

// detachLinksExcept removes the links of all other interfaces, including interfaces that no longer exist.
func (pins linkPins) detachLinksExcept(wanted map[int]bool) error {
	paths, err := bpffs.Dir(pins).List()
	for _, path := range paths {
		ifindex, notALink := strconv.Atoi(strings.TrimPrefix(filepath.Base(path), linkPinPrefix))
		if notALink == nil && !wanted[ifindex] {
			err = errors.Join(err, pins.detachLink(ifindex))
		}
	}
	return err
}

// tcxProgramsBefore is ProgramsBefore for a kernel with tcx.
func tcxProgramsBefore(ifindex int) (names []string, err error) {
	plane, err := ProgramID()
	if err != nil {
		return nil, err
	}
	programs, err := TCXPrograms(ifindex)
	place := max(slices.Index(programs, plane), 0) // a data plane that is not attached will take the first place
	for _, id := range programs[:place] {
		names = append(names, fmt.Sprintf("the tcx program with ID %d", id))
	}
	return names, err
}
