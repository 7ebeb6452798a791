// Package bpffs manages the directory in which the data plane's maps stay pinned while no daemon is running. It replaces a set of pins
// atomically (commit.go) and keeps data for the next daemon (stash.go).
package bpffs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// Dir is the directory on a bpffs in which the maps remain while no daemon is running.
type Dir string

// Pin returns the path of a map's pin.
func (pins Dir) Pin(name string) string { return filepath.Join(string(pins), "map_"+name) }

// systemBPF is where most hosts mount a bpffs.
const systemBPF = "/sys/fs/bpf"

// Create creates the directory for pins and mounts a bpffs there if necessary.
func (pins Dir) Create() error {
	dir := string(pins)
	if strings.HasPrefix(filepath.Clean(dir), systemBPF+"/") {
		if err := mountBPF(systemBPF); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create directory for pins: %w", err)
	}
	return mountBPF(dir)
}

// mountBPF mounts a bpffs at a directory, unless one is already mounted.
func mountBPF(dir string) error {
	if isMounted, err := isInBPFFS(dir); isMounted || err != nil {
		return err
	}
	if err := unix.Mount("bpf", dir, "bpf", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=0700"); err != nil {
		return fmt.Errorf("mount bpffs at %s: %w", dir, err)
	}
	return nil
}

func isInBPFFS(dir string) (bool, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return false, fmt.Errorf("stat %s: %w", dir, err)
	}
	return st.Type == unix.BPF_FS_MAGIC, nil
}

// OpenMaps opens those of the named maps that are pinned and returns them by name. The caller must pass them to CloseMaps.
func (pins Dir) OpenMaps(names []string) (map[string]*ebpf.Map, error) {
	all := map[string]*ebpf.Map{}
	for _, name := range names {
		m, err := ebpf.LoadPinnedMap(pins.Pin(name), nil)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			CloseMaps(all)
			return nil, fmt.Errorf("open pinned map %s: %w", name, err)
		}
		all[name] = m
	}
	return all, nil
}

// CloseMaps closes the result of OpenMaps.
func CloseMaps(all map[string]*ebpf.Map) {
	for _, m := range all {
		_ = m.Close() // the map stays pinned
	}
}

// pinKinds are the first words of the names of the data plane's pins, such as map_entries.
var pinKinds = []string{"map", "next", "bank", "link"}

// List returns the paths of the data plane's pins. A directory that is missing or not in a bpffs has none.
func (pins Dir) List() (paths []string, err error) {
	dir := string(pins)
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
			paths = append(paths, filepath.Join(dir, file.Name()))
		}
	}
	return paths, err
}

// Remove removes the pins, the directory, and any bpffs that mountBPF mounted there.
func (pins Dir) Remove() error {
	dir := string(pins)
	paths, err := pins.List()
	for _, p := range paths {
		err = errors.Join(err, os.Remove(p))
	}
	removed := os.Remove(dir)
	if errors.Is(removed, unix.EBUSY) {
		// Another process may be using the mount briefly, such as a child between fork and exec.
		removed = errors.Join(os.NewSyscallError("unmount "+dir, unix.Unmount(dir, unix.MNT_DETACH)), os.Remove(dir))
	}
	return errors.Join(err, removed)
}
