package mirror

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"sttcp/proxy/termination/ftpproxy/wire"
)

// This file chooses the locks of a write. One file can have several paths: each user may have another root, a directory may be a
// link, and a server may ignore case. So most locks have the name of one element of a path, wherever that element is.

// mostNames bounds the different names in a write's paths, because each lock slows the kernel's search for all other locks.
const mostNames = 128

// names returns the base names of the write's paths, and the names of the folders that lead there.
func (w Write) names() (bases, folders []string) {
	for _, file := range w.paths() {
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
func (e *writeExecution) isTooDeep() bool {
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
func (w Write) setsMode() bool          { return w.is("SITE CHMOD", "SITE CHGRP") }

// paths returns the paths of the prefix and of the command. A destination comes last.
func (w Write) paths() []string { return append(w.Prefix.Paths(), w.Command.Paths()...) }

func (e *writeExecution) lock(step Step) StepResult {
	if !e.IsMirrored {
		return StepResult{}
	}
	return e.do(step)
}

// pathLocks returns the lock that keeps the writes apart that certainly concern the same file, if the write needs it.
func (w Write) pathLocks() []string {
	var file string
	switch {
	case !w.IsMirrored:
		return nil
	case w.isUpload(), w.isOfEmptyFolder():
		file = w.Command.Argument
	case w.Prefix.Verb != "": // the source of a rename or copy
		file = w.Prefix.Paths()[0]
	default:
		return nil
	}
	return []string{"path " + w.identify(file)}
}

// identify returns a text that is the same for two paths only if they lead to the same file.
func (w Write) identify(file string) string {
	return fmt.Sprintf("%q %s", w.User, wire.Resolve(w.Directory, file))
}

// fileLocks returns the locks of the write's source and destination. In contrast to the lock of a name, their holder is certainly
// busy with the same file, so a write waits for them without a limit. An upload holds them only after its last byte.
func (w Write) fileLocks() []string {
	paths := w.paths()
	return locksOf("file", union(nil, w.identify(paths[0]), w.identify(paths[len(paths)-1])))
}

// lockPath waits without a limit, because each server could mix two uploads of one file in its own way. An upload does not hold
// this lock while its client is silent: see Transfer.
func (e *writeExecution) lockPath() (ok bool) {
	return !e.lock(Step{Action: Lock, Exclusive: e.pathLocks()}).HasFailed
}

// joinUploads waits briefly for the other uploads of the same base name, and then shows this upload to meetsUpload.
func (e *writeExecution) joinUploads() (ok bool) {
	isSecond := e.lock(Step{Action: Lock, Exclusive: locksOf("upload", e.bases), Timeout: maxLockWait}).HasFailed
	if isSecond || e.meetsUpload() { // an earlier upload may have gone on without that lock
		e.contested = e.bases
	}
	return !e.lock(Step{Action: Lock, Shared: locksOf("transfer", e.bases)}).HasFailed
}

// meetsUpload reports whether another write is uploading a file that has one of this write's base names.
func (e *writeExecution) meetsUpload() bool {
	return e.lock(Step{Action: Probe, Exclusive: locksOf("transfer", e.bases)}).HasFailed
}

// lockContents keeps those writes apart that could leave different files although all servers give the same replies. For example,
// some servers create a file only at the end of its upload, so a deletion could hit the old file at one server, and the new file
// at the other server. It returns how long it has waited.
func (e *writeExecution) lockContents() time.Duration {
	var waited time.Duration
	step := Step{Shared: locksOf("tree", e.folders)}
	switch {
	case e.isUpload():
		return e.lockOrContest(step) + e.shareName()
	case e.isOfEmptyFolder(), e.setsTime():
	default:
		waited = e.lock(Step{Action: Lock, Exclusive: e.fileLocks()}).Took
		step.Exclusive = locksOf("name", e.bases)
	}
	if e.isCopy() { // it may read and write whole folders
		step.Exclusive = append(step.Exclusive, locksOf("tree", e.bases)...)
	}
	if createsFolders := e.isCopy() || e.is("SITE MKDIR"); createsFolders { // it succeeds both before and after their removal
		step.Shared = append(step.Shared, locksOf("name", e.folders)...)
	}
	return waited + e.lockOrContest(step)
}

// shareName keeps deletions, renames and copies away while the servers open or close an upload's file. In between, a deletion or
// rename has the same effect at all servers, because they go on writing to the open file.
func (e *writeExecution) shareName() time.Duration {
	return e.lockOrContest(Step{Shared: locksOf("name", e.bases)})
}

// lockEnd takes the locks under which an upload's file is closed and compared.
func (e *writeExecution) lockEnd() {
	e.lock(Step{Action: Lock, Shared: e.fileLocks()})
	e.shareName()
}

func (e *writeExecution) unlock(locks []string) { e.lock(Step{Action: Unlock, Text: locks[0]}) }

// regainPath waits for the user's other sessions that have begun to write the upload's file while its client was silent. They
// may need the locks of lockEnd meanwhile.
func (e *writeExecution) regainPath() (ok bool) {
	e.unlock(e.fileLocks())
	e.unlock(locksOf("name", e.bases))
	if !e.lockPath() {
		return false
	}
	e.lockEnd()
	return true
}

// lockOrContest waits only briefly for the locks of a step, because their holder may be busy with another file of the same name.
// Then it takes the locks that are free, and contests the others. It returns how long it has waited.
func (e *writeExecution) lockOrContest(step Step) time.Duration {
	step.Action, step.Timeout = Lock, maxLockWait
	all := e.lock(step)
	if !all.HasFailed {
		return all.Took
	}
	for _, lock := range union(slices.Clone(step.Exclusive), step.Shared...) {
		one := Step{Action: Lock, Shared: []string{lock}, Timeout: noWait}
		if slices.Contains(step.Exclusive, lock) {
			one.Exclusive, one.Shared = one.Shared, nil
		}
		if e.lock(one).HasFailed {
			_, name, _ := strings.Cut(lock, " ")
			e.contested = union(e.contested, name)
			e.do(Step{Action: Touch, Text: name}) // the holder may end first, and has to compare its own files
		}
	}
	return all.Took
}

// lockOrder waits for the writes that could change this write's reply, such as the creation of its folder. In different orders,
// the servers would give different replies, and the backup would become stale.
func (e *writeExecution) lockOrder() StepResult {
	bases, folders := locksOf("entry", e.bases), locksOf("entry", e.folders)
	if e.isUpload() {
		return e.lock(Step{Action: Order, Shared: append(bases, folders...)})
	}
	return e.lock(Step{Action: Order, Exclusive: bases, Shared: folders})
}
