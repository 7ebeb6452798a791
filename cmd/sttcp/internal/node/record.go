package node

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"sttcp/cmd/sttcp/internal/names"
	"sttcp/configs"
	"sttcp/proxy"
)

// record is what a gateway's daemon knows that is neither in the data plane nor a decision. A file in run_dir carries it to the
// next daemon, which continues where this one has stopped. A clean stop removes the file.
type record struct {
	// VirtualIPs has the Addresses of each configs.Shard, by its name. The role for it is active if the host has one.
	VirtualIPs map[string][]netip.Addr
	Addresses  []netip.Addr         // these and the source addresses
	Placements map[string]placement // by the name of the virtual IP
	Metrics    string               // the value of admin.metrics
	Names      names.Watcher
	Checks     proxy.Checks // empty unless the daemon has ended in order
}

const recordFile = "record"

func recordPath(node configs.Node) string { return filepath.Join(node.RunDir, recordFile) }

// readRecord returns the record of the running or former daemon. exists is false if there is none that it can read.
func readRecord(node configs.Node) (r record, exists bool) {
	content, err := os.ReadFile(recordPath(node))
	if err != nil || json.Unmarshal(content, &r) != nil {
		return record{}, false
	}
	return r, true
}

// HasPredecessor reports whether a daemon has left its gateway running, by a reload, a restart or a crash.
func HasPredecessor(node configs.Node) bool {
	_, exists := readRecord(node)
	return exists
}

// wasActive reports whether the former daemon was active for a virtual IP, if the host has these addresses. An edit may
// have changed the virtual IP's addresses, or its name.
func (r record) wasActive(v *configs.VirtualIP, onHost []netip.Addr) bool {
	deciding := addressesOf(v)
	former, isKnown := r.VirtualIPs[v.Name]
	hasKeptOne := haveInCommon(deciding, former)
	hasOnlyNew := !haveInCommon(deciding, r.Addresses)
	if isKnown && (hasKeptOne || hasOnlyNew) {
		deciding = former
	}
	return haveInCommon(deciding, onHost)
}

func haveInCommon(some, others []netip.Addr) bool {
	return slices.ContainsFunc(some, func(a netip.Addr) bool { return slices.Contains(others, a) })
}

func addressesOf(v *configs.VirtualIP) (all []netip.Addr) {
	for _, a := range v.Addresses {
		all = append(all, a.Address)
	}
	return all
}

// inherit reads the former daemon's record, and which addresses it has left on the host.
func (g *gateway) inherit() (err error) {
	g.record, g.isSuccessor = readRecord(g.cfg.Node)
	g.inheritedAddrs, err = g.parts.own()
	g.done.add("remove the record", func(context.Context) error {
		if g.detached {
			return nil
		}
		if err := os.Remove(recordPath(g.cfg.Node)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	})
	return err
}

// beginRecord replaces the former daemon's record by this one's. Until then, a failed start leaves it to the next daemon.
func (g *gateway) beginRecord() error {
	g.record = record{VirtualIPs: map[string][]netip.Addr{}, Metrics: g.cfg.Admin.Metrics, Names: g.record.Names}
	for _, shard := range g.cfg.Shards() {
		g.record.VirtualIPs[shard.Name] = addressesOf(&shard.VirtualIP)
	}
	g.record.Placements = map[string]placement{}
	for _, v := range g.cfg.VirtualIPs {
		g.record.Placements[v.Name] = placementOf(&v)
	}
	for _, a := range vipAddrs(g.cfg) {
		g.record.Addresses = append(g.record.Addresses, a.IP())
	}
	g.writeRecord()
	return nil
}

// writeRecord replaces the file. The record need not outlast a reboot, so nothing waits for a disk.
func (g *gateway) writeRecord() {
	path := recordPath(g.cfg.Node)
	content, err := json.Marshal(g.record)
	if err == nil {
		err = os.WriteFile(path+".new", content, 0o600)
	}
	if err == nil {
		err = os.Rename(path+".new", path)
	}
	if err != nil {
		g.log.Error("the next daemon will look up host names and count health checks anew", "error", err)
	}
}
