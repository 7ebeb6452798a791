package world

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
)

// otherLayout lists the changes of the data plane's source for the other build. They move each field of a connection, change
// the sizes of the structs, and renumber enums.
var otherLayout = []struct{ file, old, new string }{
	{"tc/table.h", "struct entry {", "struct entry { __u8 added[64];"},
	{"tc/table.h", "sizeof(struct entry) <= 1280", "sizeof(struct entry) > 1280"},
	{"core/conn.h", "struct conn {", "struct conn { __u64 added;"},
	{"core/conn.h", "struct leg {", "struct leg { __u32 added;"},
	{"core/conn.h", "struct client client;", ""},
	{"core/conn.h", "struct sent sent;", "struct sent sent; struct client client;"},
	{"core/conn.h", "\tPHASE_OPENING,", "\tPHASE_OPENING = 2,"},
	{"core/conn.h", "\tLEG_SYN_SENT,", "\tLEG_SYN_SENT = 7,"},
	{"core/conn.h", "CLOSE_FIN, CLOSE_RESET }", "CLOSE_RESET, CLOSE_FIN }"},
	{"tc/table.h", "\tSERVER_DOWN,", "\tSERVER_DOWN = 7,"},
	{"tc/table.h", "struct globals {", "struct globals { __u64 added;"},
	{"tc/table.h", "struct service {", "struct service { __u32 added;"},
}

// furtherFields lists the changes of the Go source for the other build. Each adds a field to something that the gateway stores
// or sends: the decisions, a standby's record, a checkpoint, the votes, the description of the pinned maps, and the
// configuration that a reload passes on.
var furtherFields = []struct{ file, old, new string }{
	{"proxy/servers/decisions.go", "type Decisions struct {", "type Decisions struct { Added int;"},
	{"proxy/servers/persistent.go", "type PersistentState struct {", "type PersistentState struct { Added int;"},
	{"proxy/dataplane/datapath/records.go", "var replicatedFields = strings.Fields(`", "var replicatedFields = strings.Fields(`conn.added "},
	{"proxy/protocol/codec/codec.go", "return c.data", "return append(c.data, 7)"},
	{"cluster/lease/voter.go", "type VoterState struct {", "type VoterState struct { Added int;"},
	{"proxy/dataplane/datapath/layout.go", "type layout struct {", "type layout struct { Added int;"},
	{"configs/load.go", "type File struct {", "type File struct { Added int;"},
}

// root is the top of the repository, seen from a folder of scenarios.
const root = "../../.."

// formerRelease is the program of the previous release, if the user has named it.
var formerRelease = os.Getenv("STTCP_FORMER")

// UpgradeBuilds returns the programs before and after an upgrade: this build, and a later build with another layout.
// With STTCP_FORMER=PATH, they are the program at that absolute path and this build.
func UpgradeBuilds(t *testing.T) [2]string {
	t.Helper()
	own, err := rig.Program()
	labtest.Must(t, err)
	if formerRelease != "" {
		return [2]string{formerRelease, own}
	}
	return [2]string{own, buildOtherLayout(t)}
}

// buildOtherLayout builds the gateway with otherLayout and furtherFields, and returns the program's path. It changes
// no file of the project.
func buildOtherLayout(t *testing.T) string {
	t.Helper()
	run := func(dir string, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", args, err, out)
		}
	}
	edit := func(from, to, old, new string) {
		t.Helper()
		source, err := os.ReadFile(from)
		labtest.Must(t, err)
		if !strings.Contains(string(source), old) {
			t.Fatalf("%s lacks %q: update the changes for the other build", from, old)
		}
		labtest.Must(t, os.WriteFile(to, []byte(strings.Replace(string(source), old, new, 1)), 0o600))
	}
	dir := t.TempDir()
	labtest.Must(t, os.CopyFS(dir, os.DirFS(root+"/proxy/dataplane/bpf")))
	for _, change := range otherLayout {
		path := filepath.Join(dir, change.file)
		edit(path, path, change.old, change.new)
	}

	// Run the package's own go:generate lines, with the changed source and another place for their output.
	datapath, err := filepath.Abs(root + "/proxy/dataplane/datapath")
	labtest.Must(t, err)
	gen, err := os.ReadFile(filepath.Join(datapath, "gen.go"))
	labtest.Must(t, err)
	moved := strings.NewReplacer(
		"/bpf2go ", "/bpf2go -output-dir "+dir+" ", "plane_bpfel.o", dir+"/plane_bpfel.o", "../bpf", dir, "../../types/conn", dir,
	)
	for _, generate := range strings.Split(string(gen), "//go:generate ")[1:] {
		run(datapath, strings.Fields(moved.Replace(generate))...)
	}

	replace := map[string]string{filepath.Join(datapath, "../../types/conn/generated.go"): filepath.Join(dir, "generated.go")}
	for _, name := range []string{"plane_bpfel.go", "plane_bpfel.o"} {
		replace[filepath.Join(datapath, name)] = filepath.Join(dir, name)
	}
	for i, change := range furtherFields {
		path, changed := filepath.Join(datapath, "../../..", change.file), filepath.Join(dir, fmt.Sprint(i, ".go"))
		edit(path, changed, change.old, change.new)
		replace[path] = changed
	}
	overlay, err := json.Marshal(struct{ Replace map[string]string }{replace})
	labtest.Must(t, err)
	labtest.Must(t, os.WriteFile(dir+"/overlay.json", overlay, 0o600))
	run(".", "go", "build", "-trimpath", "-overlay", dir+"/overlay.json", "-o", dir+"/sttcp", "sttcp/cmd/sttcp")
	return dir + "/sttcp"
}

// Upgrade points the symbolic link from which the gateway runs to the other of the UpgradeBuilds, and reloads the gateway.
func (w *World) Upgrade(link, build string) {
	w.Helper()
	size := w.entrySize()
	w.Must(os.Remove(link), os.Symlink(build, link))
	w.Operate("reload")
	if mustConvert := formerRelease == ""; mustConvert && w.entrySize() == size {
		w.Fatalf("an entry still has %d bytes after the upgrade to %s", size, build)
	}
}

// entrySize returns the size of an entry in the gateway's pinned connection table, in bytes.
func (w *World) entrySize() uint32 {
	w.Helper()
	table, err := w.Gateway.Table(w.Ctx)
	w.Must(err)
	defer table.Close()
	return table.ValueSize()
}
