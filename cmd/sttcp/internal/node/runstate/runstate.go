// Package runstate stores the state that a gateway's daemon passes to its successor. The check before a reload reads it too.
package runstate

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"

	"sttcp/cmd/sttcp/internal/hostnames"
	"sttcp/configs"
	"sttcp/proxy/controller"
	"sttcp/takeover/vip"
)

// State is the daemon's state that is stored neither in the data plane's maps nor with the decisions about servers. A file
// in run_dir carries it over a reload or crash to the next daemon. A clean stop removes the file.
type State struct {
	// VirtualIPs maps the name of each configs.Shard to its addresses. The gateway is active for a shard if the host has any
	// of them.
	VirtualIPs map[string][]netip.Addr
	Addresses  []netip.Addr              // the addresses of VirtualIPs plus the source addresses
	Placements map[string]ShardPlacement // keyed by virtual IP name
	Metrics    string                    // the value of admin.metrics
	Names      hostnames.AddressSelector
	Checks     controller.HealthProgress // empty unless the daemon exited cleanly
	Formats    controller.FormatVersions
}

// FileName is the name of the record in run_dir.
const FileName = "record"

func pathOf(node configs.Node) string { return filepath.Join(node.RunDir, FileName) }

// Read returns the record of the running or previous daemon. exists is false if there is none, and after an error.
func Read(node configs.Node) (r State, exists bool, err error) {
	content, err := os.ReadFile(pathOf(node))
	if errors.Is(err, fs.ErrNotExist) {
		return State{}, false, nil
	}
	if err == nil {
		err = json.Unmarshal(content, &r)
	}
	if err != nil {
		return State{}, false, fmt.Errorf("read %s: %w", pathOf(node), err)
	}
	return r, true, nil
}

// WasActive reports whether the previous daemon was active for v, judging by the host's addresses in onHost. It allows for a reload that
// changed the virtual IP's name or addresses.
func (s State) WasActive(v *configs.VirtualIP, onHost []netip.Addr) bool {
	deciding := addressesOf(v)
	prev, isKnown := s.VirtualIPs[v.Name]
	hasKeptOne := haveInCommon(deciding, prev)
	hasOnlyNew := !haveInCommon(deciding, s.Addresses)
	if isKnown && (hasKeptOne || hasOnlyNew) {
		deciding = prev
	}
	return haveInCommon(deciding, onHost)
}

// File is the record of this daemon. Only one goroutine may use it at a time.
type File struct {
	path   string
	log    *slog.Logger
	record State
}

// NewFile returns a node's file. The file keeps the previous daemon's record until Begin, so that a failed start leaves it to the next
// daemon.
func NewFile(node configs.Node, prev State, log *slog.Logger) *File {
	return &File{path: pathOf(node), log: log, record: prev}
}

// Begin replaces the previous daemon's record with one for cfg.
func (f *File) Begin(cfg *configs.Config, hostNames hostnames.AddressSelector) {
	r := State{
		VirtualIPs: map[string][]netip.Addr{}, Placements: map[string]ShardPlacement{},
		Metrics: cfg.Admin.Metrics, Names: hostNames, Formats: controller.OwnFormats(),
	}
	for _, shard := range cfg.Shards() {
		r.VirtualIPs[shard.Name] = addressesOf(&shard.VirtualIP)
	}
	for _, v := range cfg.VirtualIPs {
		r.Placements[v.Name] = placementOf(&v)
	}
	for _, a := range vip.AddrsOf(cfg.Shards()...) {
		r.Addresses = append(r.Addresses, a.IP())
	}
	f.record = r
	f.write()
}

// SaveNames stores the addresses of the host names.
func (f *File) SaveNames(hostNames hostnames.AddressSelector) {
	f.record.Names = hostNames
	f.write()
}

// SaveChecks stores the counts of the health checks.
func (f *File) SaveChecks(checks controller.HealthProgress) {
	f.record.Checks = checks
	f.write()
}

// Remove removes the file, so that the next daemon starts afresh.
func (f *File) Remove() error {
	if err := os.Remove(f.path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// write replaces the file. The record need not outlast a reboot, so nothing waits for a disk.
func (f *File) write() {
	content, err := json.Marshal(f.record)
	if err == nil {
		err = os.WriteFile(f.path+".new", content, 0o600)
	}
	if err == nil {
		err = os.Rename(f.path+".new", f.path)
	}
	if err != nil {
		f.log.Error("the next daemon will resolve host names and count health checks from scratch", "error", err)
	}
}
