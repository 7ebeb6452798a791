package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Remove removes the data plane and all its connections from the kernel.
func (d *Datapath) Remove() error {
	_, err := removeFromLinks(d.net, d.pins)
	if err = errors.Join(err, d.Close(), removeDir(d.cfg.Dir)); err != nil {
		return fmt.Errorf("remove datapath: %w", err)
	}
	return nil
}

// Remove removes the data plane that a former daemon of any version has left, and describes each removed object. dir is that
// daemon's Config.Dir. A directory without the data plane's pins stays.
func Remove(dir string) (removed []string, err error) {
	removed, err = removeFromLinks(&netlink.Handle{}, pinStore(dir))
	pins, pinErr := listPins(dir)
	if len(pins) > 0 {
		if pinErr = removeDir(dir); pinErr == nil {
			removed = append(removed, "the pinned maps in "+dir)
		}
	}
	if err = errors.Join(err, pinErr); err != nil {
		return removed, fmt.Errorf("remove datapath: %w", err)
	}
	return removed, nil
}

// ownPairs are the veth pairs that a daemon of any version may have left. The kernel deletes the splitter together with relayIn.
var ownPairs = [][2]string{{relayOut, relayIn}, {"sttcp-cut", "sttcp-cut-in"}}

// removeFromLinks detaches the data plane from all interfaces, and then deletes its veth pairs. It continues after an error.
func removeFromLinks(h *netlink.Handle, pins pinStore) (removed []string, err error) {
	links, err := listLinks(h)
	note := func(what string, failure error) {
		if err = errors.Join(err, failure); failure == nil {
			removed = append(removed, what)
		}
	}
	for _, l := range links {
		i := l.Attrs().Index
		hadFilter, filterErr := removeFilter(h, i)
		err = errors.Join(err, filterErr)
		if hadFilter || pins.hasLink(i) {
			note("the data plane on "+l.Attrs().Name, pins.detachLink(i))
		}
	}
	for _, ends := range ownPairs {
		if i := slices.IndexFunc(links, func(l netlink.Link) bool { return l.Attrs().Name == ends[0] }); i >= 0 {
			note("the interfaces "+ends[0]+" and "+ends[1], unlessGone(h.LinkDel(links[i])))
		}
	}
	return removed, err
}

// pinKinds are the first words of the names of the data plane's pins, such as map_entries.
var pinKinds = []string{"map", "next", "bank", "link"}

// listPins returns the paths of the data plane's pins in a directory. One that is missing or not in a bpffs has none.
func listPins(dir string) (pins []string, err error) {
	canHavePins, err := isInBPFFS(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if !canHavePins {
		return nil, err
	}
	files, err := os.ReadDir(dir)
	for _, file := range files {
		if kind, _, hasKind := strings.Cut(file.Name(), "_"); hasKind && slices.Contains(pinKinds, kind) {
			pins = append(pins, filepath.Join(dir, file.Name()))
		}
	}
	return pins, err
}

// removeDir removes the pins, the directory, and a bpffs that mountBPF has mounted there.
func removeDir(dir string) error {
	pins, err := listPins(dir)
	for _, p := range pins {
		err = errors.Join(err, os.Remove(p))
	}
	removed := os.Remove(dir)
	if errors.Is(removed, unix.EBUSY) {
		// Somebody may use the mount for a moment, such as a child process between fork and exec.
		removed = errors.Join(os.NewSyscallError("unmount "+dir, unix.Unmount(dir, unix.MNT_DETACH)), os.Remove(dir))
	}
	return errors.Join(err, removed)
}
