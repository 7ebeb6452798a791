package datapath

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
)

// otherBuild compiles a data plane with moved and added fields, and a renumbered enum.
func otherBuild(t *testing.T) *ebpf.CollectionSpec {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("../bpf")); err != nil {
		t.Fatal(err)
	}
	for _, edit := range [][3]string{
		{"core/conn.h", "struct client client;", ""},
		{"core/conn.h", "struct sent sent;", "struct sent sent; struct client client;"},
		{"core/conn.h", "\tPHASE_OPENING,", "\tPHASE_OPENING = 2,"},
		{"tc/ports.h", "__uint(max_entries, 4096);", "__uint(max_entries, 4097);"}, // so the port ranges are new
		{"tc/table.h", "struct globals {", "struct globals { __u64 added;"},
		{"tc/table.h", "struct service {", "struct service { __u32 added;"},
	} {
		file := filepath.Join(dir, edit[0])
		b, err := os.ReadFile(file)
		if err != nil || !bytes.Contains(b, []byte(edit[1])) {
			t.Fatalf("%s lacks %q: %v", edit[0], edit[1], err)
		}
		if err := os.WriteFile(file, bytes.Replace(b, []byte(edit[1]), []byte(edit[2]), 1), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	out, err := exec.Command("clang", "-target", "bpfel", "-O2", "-g", "-mcpu=v3", "-I/usr/include/x86_64-linux-gnu",
		"-I/usr/include/aarch64-linux-gnu", "-c", dir+"/tc/plane.c", "-o", dir+"/plane.o").CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	spec, err := ebpf.LoadCollectionSpec(dir + "/plane.o")
	if err != nil {
		t.Fatal(err)
	}
	return spec
}

func mapID(t *testing.T, m *ebpf.Map) ebpf.MapID {
	t.Helper()
	info, err := m.Info()
	if err != nil {
		t.Fatal(err)
	}
	id, _ := info.ID()
	return id
}

// Connections and the state of services survive an upgrade to another layout, and the way back, under traffic.
func TestUpgradeLayout(t *testing.T) {
	if !labtest.Full() {
		t.Skip("the test needs clang: STTCP_FULL=1 runs it")
	}
	l := newLab(t, true)
	d := l.open(t, func(s *Service) { s.Stateful = true })
	l.echo(t)
	if err := errors.Join(d.Services.SetActive(0, 1), d.Services.SetActive(1, 1)); err != nil {
		t.Fatal(err)
	}
	spec, p := otherBuild(t), &pair{lab: l}
	clientGroup, table, key := p.gather(t, 20), d.Table(), *d.Key()
	tickets := mapID(t, d.objs.Tickets)
	other := &loader{cfg: d.cfg, pins: d.pins, vethPair: d.vethPair}
	l.gateway.do(t, func() (err error) {
		if other.net, err = netlink.NewHandle(unix.NETLINK_ROUTE); err != nil {
			return err
		}
		defer other.net.Close()
		defer other.objs.Close()
		return other.load(spec)
	})
	if d.table.entries[0].Lock != daemonLock {
		t.Error("the former program still has its table")
	}
	p.gather(t, 20).end(t) // the other program opens connections
	d = l.load(t, d.cfg)
	if d.Table() != table || *d.Key() != key || d.RuntimeSettings.Active(0) != 1 {
		t.Errorf("table %s, was %s; same key: %v; active server %d", d.Table(), table, *d.Key() == key, d.RuntimeSettings.Active(0))
	}
	if mapID(t, d.objs.Tickets) != tickets {
		t.Error("the tickets of running workers are no longer the data plane's")
	}
	clientGroup.end(t)
	for slot := range d.table.entries {
		if e := d.table.entries[slot].read(); e.Differs() || e.IsLive() && e.Conn.Gate.Status != conn.GateClosed {
			t.Errorf("slot %d has lost its proof: %+v", slot, e.Conn.Proof)
		}
	}
}
