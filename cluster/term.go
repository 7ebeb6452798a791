package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"sttcp/configs"
)

// A daemon that inherits the address must also inherit the term. Otherwise it could not tell a gateway that has taken over
// since from one that it has replaced. So each virtual IP has a file in node.run_dir with the term, as 8 bytes, little-endian.
// The file need not outlast the address, which a reboot removes. So no takeover waits for a disk, as it would with package store.

// TermFilePrefix and the name of a virtual IP form the name of its file.
const TermFilePrefix = "term-"

func termPath(node configs.Node, shard string) string {
	return filepath.Join(node.RunDir, TermFilePrefix+shard)
}

// readTerm returns the term that the former daemon has written, or 0.
func readTerm(node configs.Node, shard string) (term uint64, err error) {
	content, err := os.ReadFile(termPath(node, shard))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if len(content) > 0 {
		_, err = binary.Decode(content, binary.LittleEndian, &term)
	}
	if err != nil {
		return 0, fmt.Errorf("read the term in %s: %w: remove the file", termPath(node, shard), err)
	}
	return term, nil
}

// writeTerm writes a term for the next daemon.
func writeTerm(node configs.Node, shard string, term uint64) error {
	file, err := os.OpenFile(termPath(node, shard), os.O_WRONLY|os.O_CREATE, 0o600) // not truncated, because the daemon may die here
	if err != nil {
		return err
	}
	return errors.Join(binary.Write(file, binary.LittleEndian, term), file.Close())
}
