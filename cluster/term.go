package cluster

import (
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// A daemon that inherits the address must also inherit the term. Otherwise it could not tell a gateway that has taken over
// since from one that it has replaced. So each virtual IP has a file in node.run_dir with the term, as 8 bytes, little-endian.
// The file need not outlast the address, which a reboot removes. So no takeover waits for a disk, as it would with package store.

// TermFilePrefix and the name of a virtual IP form the name of its file.
const TermFilePrefix = "term-"

func (e *Election) termPath() string {
	return filepath.Join(e.m.cfg.Node.RunDir, TermFilePrefix+e.cfg.Name)
}

// loadTerm sets savedTerm. Without a valid file it remains 0, with which this gateway yields to every other active one.
func (e *Election) loadTerm() {
	content, err := os.ReadFile(e.termPath())
	if err == nil {
		_, err = binary.Decode(content, binary.LittleEndian, &e.savedTerm)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		e.m.log.Error("cannot read the term of the previous daemon", "file", e.termPath(), "error", err)
	}
}

// saveTerm writes a new term for the next daemon. After an error that one finds an earlier term. Only run calls it.
func (e *Election) saveTerm(term uint64) {
	if term == e.savedTerm {
		return
	}
	e.savedTerm = term
	file, err := os.OpenFile(e.termPath(), os.O_WRONLY|os.O_CREATE, 0o600) // not truncated, because the daemon may die here
	if err == nil {
		err = errors.Join(binary.Write(file, binary.LittleEndian, term), file.Close())
	}
	if err != nil {
		e.m.log.Error("cannot save the term for the next daemon", "virtual_ip", e.cfg.Name, "error", err)
	}
}
