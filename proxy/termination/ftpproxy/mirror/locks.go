package mirror

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"sttcp/proxy/termination/ftpproxy/wire"
)

// This file chooses the locks that a write takes. One file can have several paths: each user may have a different root, a
// directory may be a link, and a server may ignore case. Most locks are therefore named after a single path element, regardless
// of where in the path it appears.
//
// The gateway does not know the servers' file systems. Only the same path of the same user is certainly the same file, and the
// locks "path" and "file" are named after both. /backup.tar of two accounts is usually two files, but may be one file, which the
// other five kinds cover. Writes without a common element never wait for each other.
//
//	kind      exclusive for                    shared by                      wait       prevents
//
//	path      an upload while its client       -                              unlimited  two uploads that each server mixes
//	          sends data; MKD, RMD; a rename                                             in its own way
//	          or copy, for its source
//
//	file      a deletion, rename, copy or      an upload after its last byte  unlimited  a deletion that hits the old file at
//	          change of mode                                                             one server, and the new at the other
//
//	upload    an upload of that name           -                              a second   the same as "path"
//
//	transfer  -                                the uploads of that name       -          nothing; it shows other writes that
//	                                                                                     an upload is in flight
//
//	name      a deletion, rename, copy or      its uploads, while the         a second   the same as "file"
//	          change of mode                   servers open or close the
//	                                           file; a copy or SITE MKDIR
//	                                           below a folder of that name
//
//	tree      a copy from or to that name      all writes below a folder of   a second   the copy of a folder that is changing
//	                                           that name
//
//	entry     each write of that name but an   its uploads, and all writes    see below  different replies, as when "MKD d"
//	          upload                           below a folder of that name               meets "STOR d/f"
//
// A write that has waited a second in vain continues without the lock, and compares its files afterwards ("Writes that overlap"
// in the package comment).
//
// An upload does not hold its name while data flows. A deletion or rename in that time has the same effect at both servers,
// because they continue writing to the open file. So a camera renames its picture.tmp at once, while other cameras are uploading
// theirs.
//
// The locks of the kind "entry" are the order locks. Their holder releases them early if no server has replied after a second.
// Otherwise any user could stall a folder, by a command that the servers are slow to refuse. If another write then overtakes a
// slow command at one server and gets a different reply there, the backup becomes stale.

// mostNames limits the number of distinct names in a write's paths, because each lock slows down the kernel's search for all
// other locks.
const mostNames = 128

// names returns the base names of the write's paths, and the names of the folders on those paths.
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

// isTooDeep reports whether the write's paths have too many elements. It counts repeated names too, because ProFTPD takes many
// seconds to reject a deep path, during which the write holds its locks.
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

// pathLocks returns the lock that serializes writes that are certain to affect the same file, if the write needs that lock.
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

// identify returns a string that is the same for two paths only if they lead to the same file.
func (w Write) identify(file string) string {
	return fmt.Sprintf("%q %s", w.User, wire.Resolve(w.Directory, file))
}

// fileLocks returns the locks of the write's source and destination. Unlike a lock on a name, these are held only by a write to
// the very same file, so a write waits for them indefinitely. An upload holds them only after its last byte.
func (w Write) fileLocks() []string {
	paths := w.paths()
	return locksOf("file", union(nil, w.identify(paths[0]), w.identify(paths[len(paths)-1])))
}

// lockPath takes the path lock. It waits indefinitely, because each server could interleave two uploads of one file
// differently. An upload releases this lock while its client is silent; see Transfer.
func (e *writeExecution) lockPath() (ok bool) {
	return !e.lock(Step{Action: Lock, Exclusive: e.pathLocks()}).HasFailed
}

// joinUploads waits briefly for the other uploads of the same base name, and then makes this upload visible to meetsUpload.
func (e *writeExecution) joinUploads() (ok bool) {
	isSecond := e.lock(Step{Action: Lock, Exclusive: locksOf("upload", e.bases), Timeout: maxLockWait}).HasFailed
	if isSecond || e.meetsUpload() { // an earlier upload may have continued without that lock
		e.contested = e.bases
	}
	return !e.lock(Step{Action: Lock, Shared: locksOf("transfer", e.bases)}).HasFailed
}

// meetsUpload reports whether another write is uploading a file that has one of this write's base names.
func (e *writeExecution) meetsUpload() bool {
	return e.lock(Step{Action: Probe, Exclusive: locksOf("transfer", e.bases)}).HasFailed
}

// lockContents serializes writes that could leave different files even though all servers give the same replies. For example,
// some servers create a file only at the end of its upload, so a deletion could hit the old file on one server and the new file
// on the other. It returns how long it waited.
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

// shareName blocks deletions, renames and copies while the servers open or close an upload's file. In between, a deletion or
// rename has the same effect on all servers, because they keep writing to the open file.
func (e *writeExecution) shareName() time.Duration {
	return e.lockOrContest(Step{Shared: locksOf("name", e.bases)})
}

// lockEnd takes the locks under which an upload's file is closed and compared.
func (e *writeExecution) lockEnd() {
	e.lock(Step{Action: Lock, Shared: e.fileLocks()})
	e.shareName()
}

func (e *writeExecution) unlock(locks []string) { e.lock(Step{Action: Unlock, Text: locks[0]}) }

// regainPath waits for the user's other sessions that began writing the upload's file while its client was silent. It releases
// the locks of lockEnd during the wait, because those sessions may need them.
func (e *writeExecution) regainPath() (ok bool) {
	e.unlock(e.fileLocks())
	e.unlock(locksOf("name", e.bases))
	if !e.lockPath() {
		return false
	}
	e.lockEnd()
	return true
}

// lockOrContest waits only briefly for the locks of a step, because their holder may be busy with another file of the same
// name. After that it takes the locks that are free and marks the other names as contested, so that their files are compared
// afterwards. It returns how long it waited.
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
			e.do(Step{Action: Touch, Text: name}) // the holder may finish first, and must compare its own files
		}
	}
	return all.Took
}

// lockOrder waits for the writes that could change this write's reply, such as the creation of its folder. If the servers
// executed these writes in different orders, they would give different replies, and the backup would become stale.
func (e *writeExecution) lockOrder() StepResult {
	bases, folders := locksOf("entry", e.bases), locksOf("entry", e.folders)
	if e.isUpload() {
		return e.lock(Step{Action: Order, Shared: append(bases, folders...)})
	}
	return e.lock(Step{Action: Order, Exclusive: bases, Shared: folders})
}
