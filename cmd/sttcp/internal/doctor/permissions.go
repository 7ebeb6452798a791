package doctor

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"sttcp/configs"
)

// maxLinks is the number of symbolic links that Linux follows in one path (path_resolution(7)).
const maxLinks = 40

// The bits of a file's mode that give write access to users other than its owner.
const (
	groupWrites    fs.FileMode = 0o020
	everyoneWrites fs.FileMode = 0o002
)

// writableFiles warns about each file through which another user could run commands with the gateway's privileges, and about each directory
// in which another user could forge the gateway's state.
func writableFiles(h *checkInput) (out []finding) {
	files := slices.Concat(h.trustedFiles(), h.trustedDirectories())
	if len(files) == 0 {
		return nil
	}
	users := h.trustedUsers()
	for _, file := range files {
		for _, o := range users.openingsOf(file) {
			out = append(out, warn(o.fix, "another user can write to %s %s, because %s", file.role, file.path, o.cause))
		}
	}
	if out == nil {
		out = append(out, ok("no other user can write to the configuration, a notify command or the node's directories"))
	}
	return out
}

// trustedFile is a file that decides what the gateway runs, or a directory with the gateway's state.
type trustedFile struct {
	role, path string
	kind       fileKind
}

type fileKind int

const (
	regularFile    fileKind = iota
	stateDirectory          // the daemon creates it with private permissions
	dropInDirectory
)

func (ci *checkInput) trustedDirectories() []trustedFile {
	if ci.cfg == nil {
		return nil
	}
	node := ci.cfg.Node
	all := []trustedFile{{"node.run_dir", node.RunDir, stateDirectory}, {"node.state_dir", node.StateDir, stateDirectory}}
	if !ci.isWitness() {
		all = append(all, trustedFile{"node.bpf_dir", node.BPFDir, stateDirectory})
	}
	return all
}

func (ci *checkInput) trustedFiles() (files []trustedFile) {
	if ci.file != "" {
		files = append(files,
			trustedFile{role: "the configuration", path: ci.file},
			trustedFile{role: "the overrides in", path: configs.EnvironmentFile(ci.file)},
			trustedFile{"the services in", configs.DropInDirectory(ci.file), dropInDirectory})
	}
	for _, path := range ci.config().DropIns {
		files = append(files, trustedFile{role: "the services in", path: path})
	}
	for _, v := range ci.config().VirtualIPs {
		if v.Notify == nil {
			continue
		}
		for _, word := range v.Notify.Command { // an argument may be the script of an interpreter
			file := trustedFile{role: "the notify command's file", path: word}
			if mayBeRegularFile(word) && !slices.Contains(files, file) {
				files = append(files, file)
			}
		}
	}
	return files
}

// mayBeRegularFile reports whether path is the absolute path of a regular file. It also returns true if access is denied, as
// for another user's symbolic link under fs.protected_symlinks.
func mayBeRegularFile(path string) bool {
	info, err := os.Stat(path)
	isRegular := err == nil && info.Mode().IsRegular()
	return filepath.IsAbs(path) && (isRegular || os.IsPermission(err))
}

// userIDs are the users who may write a trustedFile.
type userIDs []uint32

// trustedUsers returns root, the caller, and the gateway's user, who owns node.state_dir.
func (ci *checkInput) trustedUsers() userIDs {
	users := userIDs{0, uint32(os.Geteuid())}
	if state, err := os.Stat(ci.config().Node.StateDir); err == nil {
		users = append(users, ownerOf(state))
	}
	return users
}

func ownerOf(info fs.FileInfo) uint32 { return info.Sys().(*syscall.Stat_t).Uid }

// permissionFlaw is a weakness that lets another user modify or replace a file, such as a writable parent directory.
type permissionFlaw struct{ cause, fix string }

// openingsOf resolves a path as the kernel does and examines each directory and link on the way, and the file itself.
func (users userIDs) openingsOf(file trustedFile) (all []permissionFlaw) {
	path := file.path
	if !filepath.IsAbs(path) {
		dir, _ := os.Getwd() // the caller has just read the file
		path = dir + "/" + path
	}
	at, rest := "/", strings.Split(path, "/")
	for links := 0; len(rest) > 0 && links <= maxLinks; {
		next := filepath.Join(at, rest[0]) // `at` has no links, so ".." is its parent
		rest = rest[1:]
		if _, err := os.Lstat(next); os.IsNotExist(err) && file.kind == stateDirectory {
			return all
		}
		for _, o := range users.openingsAt(at, next, file.kind) {
			if !slices.Contains(all, o) {
				all = append(all, o)
			}
		}
		if _, err := os.Lstat(next); err != nil {
			break
		}
		target, err := os.Readlink(next)
		if err != nil { // not a symbolic link
			at = next
			continue
		}
		links++
		rest = append(strings.Split(target, "/"), rest...)
		if filepath.IsAbs(target) {
			at = "/"
		}
	}
	// The sticky bit does not protect a directory of the gateway, because another user can add a file before the daemon does.
	if info, err := os.Stat(path); err == nil && file.kind != regularFile && isSticky(info) && writersOf(info) != "" {
		flaw := writableBy(writersOf(info), at)
		flaw.fix += " # or, if other programs need it, choose a dedicated directory for the gateway"
		all = append(all, flaw)
	}
	return all
}

// openingsAt examines one entry of a directory. In a directory with the sticky bit, other users can only add entries, and replace their own.
func (users userIDs) openingsAt(dir, path string, kind fileKind) (all []permissionFlaw) {
	parent, err := os.Stat(dir)
	isShared := err == nil && isSticky(parent) && writersOf(parent) != ""
	info, err := os.Lstat(path)
	switch {
	case os.IsNotExist(err) && isShared:
		create := "touch "
		if kind == dropInDirectory {
			create = "mkdir "
		}
		return []permissionFlaw{{fmt.Sprintf("it is missing, and %s may create it in %s", writersOf(parent), dir), create + path}}
	case err != nil:
		return nil
	}
	isLink := info.Mode()&fs.ModeSymlink != 0
	if owner := ownerOf(info); !slices.Contains(users, owner) && (!isLink || isShared) {
		all = append(all, permissionFlaw{fmt.Sprintf("user %d owns %s", owner, path), "chown -h root " + path})
	}
	if writers := writersOf(info); writers != "" && !isLink && !isSticky(info) {
		all = append(all, writableBy(writers, path))
	}
	return all
}

func writableBy(writers, path string) permissionFlaw {
	return permissionFlaw{fmt.Sprintf("%s may write %s", writers, path), "chmod go-w " + path}
}

func isSticky(info fs.FileInfo) bool { return info.IsDir() && info.Mode()&fs.ModeSticky != 0 }

// writersOf describes who may write to a file besides its owner, or returns "". The group's bits also show what an ACL permits.
func writersOf(info fs.FileInfo) string {
	switch {
	case info.Mode()&everyoneWrites != 0:
		return "every user"
	case info.Mode()&groupWrites != 0:
		return "a group"
	}
	return ""
}
