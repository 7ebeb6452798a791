package mirror

import (
	"fmt"
	"slices"
	"strings"

	"sttcp/proxy/front/ftpfront/wire"
)

// This file chooses the locks of a write. One file can have several paths: each user may have another root, a directory may be a
// link, and a server may ignore case. So most locks have the name of one element of a path, wherever that element is.

// mostNames bounds the different names in a write's paths, because each lock slows the kernel's search for all other locks.
const mostNames = 128

// names returns the base names of the write's paths, and the names of the folders that lead there.
func (w Write) names() (bases, folders []string) {
	for _, file := range append(w.Prefix.Paths(), w.Command.Paths()...) {
		above, base := wire.Elements(w.Directory, file)
		bases = union(bases, base)
		folders = union(folders, above...)
		if len(bases)+len(folders) > mostNames {
			break
		}
	}
	return bases, folders
}

// isTooDeep also counts repeated names, because ProFTPD needs many seconds to refuse a deep path, while the write holds its locks.
func (e *execution) isTooDeep() bool {
	slashes := max(strings.Count(e.Prefix.Argument, "/"), strings.Count(e.Command.Argument, "/"))
	return slashes >= mostNames || len(e.bases)+len(e.folders) > mostNames
}

func union(set []string, names ...string) []string {
	return slices.Compact(slices.Sorted(slices.Values(append(set, names...))))
}

// locksOf returns a lock of one kind for each name.
func locksOf(kind string, names []string) (locks []string) {
	for _, name := range names {
		locks = append(locks, kind+" "+name)
	}
	return locks
}

func (w Write) is(names ...string) bool { return slices.Contains(names, w.Command.Name()) }
func (w Write) isUpload() bool          { return w.Command.Kind() == wire.Upload }
func (w Write) isCopy() bool            { return w.is("SITE CPTO", "SITE COPY") }
func (w Write) isOfEmptyFolder() bool   { return w.is("MKD", "XMKD", "RMD", "XRMD") }
func (w Write) setsTime() bool          { return w.is("MDTM", "MFMT", "MFCT", "SITE UTIME") }

func (e *execution) lock(step Step) Outcome {
	if !e.IsMirrored {
		return Outcome{}
	}
	return e.do(step)
}

// lockPath waits without a limit for a write that certainly concerns the same file, because each server could mix two uploads
// in its own way. It returns false if the client has given up.
func (e *execution) lockPath() bool {
	var file string
	switch {
	case e.isUpload(), e.isOfEmptyFolder():
		file = e.Command.Argument
	case e.Prefix.Verb == "RNFR":
		file = e.Prefix.Argument
	default:
		return true
	}
	name := fmt.Sprintf("path %q %s", e.User, wire.Resolve(e.Directory, file))
	return !e.lock(Step{Action: Lock, Exclusive: []string{name}}).HasFailed
}

// lockContents keeps those writes apart that could leave different files although all servers give the same replies. For example,
// some servers create a file only at the end of its upload, so a deletion could hit the old file at one server, and the new file
// at the other server. The write must not go on if lockContents fails.
func (e *execution) lockContents() Outcome {
	step := Step{Action: Lock, Shared: locksOf("tree", e.folders)}
	switch {
	case e.isUpload():
		e.hasIntruded = e.lock(Step{Action: Lock, Exclusive: locksOf("upload", e.bases), Timeout: longestTurn}).HasFailed
		step.Shared = append(step.Shared, locksOf("name", e.bases)...)
	case e.isOfEmptyFolder(), e.setsTime():
	default:
		step.Exclusive = locksOf("name", e.bases)
		step.Timeout = longestTurn
	}
	if e.isCopy() { // it may read and write whole folders
		step.Exclusive = append(step.Exclusive, locksOf("tree", e.bases)...)
	}
	if createsFolders := e.isCopy() || e.is("SITE MKDIR"); createsFolders { // it succeeds both before and after their removal
		step.Shared = append(step.Shared, locksOf("name", e.folders)...)
	}
	return e.lock(step)
}

// lockOrder waits for the writes that could change this write's reply, such as the creation of its folder. In different orders,
// the servers would give different replies, and the backup would become stale.
func (e *execution) lockOrder() Outcome {
	bases, folders := locksOf("entry", e.bases), locksOf("entry", e.folders)
	if e.isUpload() {
		return e.lock(Step{Action: Order, Shared: append(bases, folders...)})
	}
	return e.lock(Step{Action: Order, Exclusive: bases, Shared: folders})
}
