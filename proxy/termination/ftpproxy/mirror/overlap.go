package mirror

import (
	"slices"

	"sttcp/proxy/termination/ftpproxy/wire"
)

// This file verifies after a write what the locks could not guarantee: that overlapping writes to one name, or an interrupted
// upload, left identical files on all servers.

const unreadable = "a write may have left different files, and its user may not read them"

// renameStamp returns the name of the stamp that changes when a file with the given base name is renamed during an upload. No
// name contains a slash.
func renameStamp(base string) string { return "renamed/" + base }

// announceRename tells the uploads in flight that a rename may have moved their file.
func (e *writeExecution) announceRename() {
	if e.is("RNTO") && e.meetsUpload() {
		_, source := wire.Elements(e.Directory, e.Prefix.Argument)
		e.do(Step{Action: Touch, Text: renameStamp(source)})
	}
}

// watch records the current values of the given stamps, for wasTouched.
func (e *writeExecution) watch(stamps ...string) {
	e.stamps = map[string]uint64{}
	for _, name := range stamps {
		e.stamps[name] = e.do(Step{Action: Stamp, Text: name}).Stamp
	}
}

func (e *writeExecution) wasTouched(stamp string) bool {
	return e.do(Step{Action: Stamp, Text: stamp}).Stamp != e.stamps[stamp]
}

// overlaps returns the base names that another write may have changed at the same time. Call it when the servers have replied.
// Only the last of several overlapping writes sees the final files, so a write that contested a name notifies the others.
func (e *writeExecution) overlaps() (bases []string) {
	for _, name := range e.contested {
		e.do(Step{Action: Touch, Text: name})
	}
	for _, name := range e.bases {
		if slices.Contains(e.contested, name) || e.wasTouched(name) {
			bases = append(bases, name)
		}
	}
	return bases
}

// compareChange compares the files changed by a write other than an upload, if their base names are in bases.
func (e *writeExecution) compareChange(bases []string) {
	if keepsContents := e.isOfEmptyFolder() || e.setsTime() || e.setsMode(); keepsContents {
		return
	}
	paths := e.paths()
	if e.mayStopHalfway() { // it may have changed a whole folder, and SIZE cannot tell a folder from a missing file
		if hasOverlapped := len(bases)+len(e.contested) > 0; hasOverlapped && !e.compareFile(paths[len(paths)-1], true).IsPositive() {
			e.doubt("a copy or a recursive command overlapped with another write")
		}
		return
	}
	for _, file := range union(nil, paths...) {
		if _, base := wire.Elements(e.Directory, file); !slices.Contains(bases, base) {
			continue
		}
		if size := e.compareFile(file, true); !size.IsPositive() && !size.IsNoSuchFile() {
			e.doubt(unreadable)
		}
	}
}

// compareUpload compares the file of an upload that failed, overlapped with another write, or may have been renamed. sent is
// the outcome of its Transfer.
func (e *writeExecution) compareUpload(sent StepResult, reply wire.Reply) {
	mayHaveOverlapped := len(e.overlaps()) > 0
	mayHaveMoved := func() bool { return mayHaveOverlapped || e.wasTouched(renameStamp(e.bases[0])) }
	if isCertain := reply.IsPositive() && !mayHaveMoved(); isCertain || reply == wire.Lost || len(e.servers) == 1 {
		return
	}
	// The client may be retrying the upload in another session, and a growing file has a different length on each server.
	if lacksPath := sent.HasFailed; lacksPath && !e.regainPath() {
		e.doubt("an upload was killed while another session was writing its file")
		return
	}
	size := e.compareFile(e.Command.Argument, mayHaveOverlapped || e.overwrites && reply.IsNegative())
	switch {
	case size.IsPositive():
	case size.IsNoSuchFile():
		// Some servers delete an incomplete file. Also, a client whose link dropped retries its upload, which compares the file, and then
		// renames the file.
		wasAbandoned := sent.WasSilent && reply.IsNegative()
		if mayHaveMoved() && !wasAbandoned {
			e.doubt("a file was moved before its upload could be compared")
		}
	case reply.IsPositive() && size != wire.Lost:
		e.doubt(unreadable)
	default:
		e.servers = e.servers[:1]
	}
}

// compareFile keeps the servers whose copy of a file matches the primary's, or on which it is missing too. It returns the
// primary's reply to SIZE. needsDigest means that files of equal length may still differ.
func (e *writeExecution) compareFile(file string, needsDigest bool) (size wire.Reply) {
	size = e.compare(Size, file)
	if size.IsPositive() && needsDigest && !e.compare(Digest, file).IsPositive() {
		e.doubt(unreadable)
	}
	return size
}

// compare keeps the servers that report the same property for a file as the primary does, and returns the primary's reply. It
// does nothing if only one server is left.
func (e *writeExecution) compare(property StepKind, file string) wire.Reply {
	if len(e.servers) == 1 {
		return wire.Lost
	}
	all := e.atServers(property, file)
	if leading := all.Leading(); leading.IsPositive() {
		return e.retain(all.where(func(r wire.Reply) bool { return r == leading }))
	}
	return e.followPrimary(all)
}

// doubt marks the service as unverified if the write has more than one server left.
func (e *writeExecution) doubt(reason string) {
	if len(e.servers) > 1 {
		e.do(Step{Action: Doubt, Servers: e.servers[1:], Text: reason})
	}
}
