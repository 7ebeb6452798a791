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

// A restarted daemon that inherits the address also needs the term. Without it, the daemon could not tell whether another
// active gateway is its successor or its predecessor. So each virtual IP has a file in node.run_dir with the term, as 8
// bytes, little-endian. A reboot removes the address too, so the file is not synced, and no takeover waits for a disk.
//
// If a rebooted host takes over alone, its term can therefore be lower than that of an isolated gateway. Without a lease, that gateway then
// wins when it returns, and resets the connections that were opened in the meantime.

// TermFilePrefix followed by a virtual IP's name is the name of the file that stores its term.
const TermFilePrefix = "term-"

func termPath(node configs.Node, shard string) string {
	return filepath.Join(node.RunDir, TermFilePrefix+shard)
}

// readTerm returns the term that the previous daemon wrote, or 0.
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
	file, err := os.OpenFile(termPath(node, shard), os.O_WRONLY|os.O_CREATE, 0o600) // no O_TRUNC: a crash must not lose the term
	if err != nil {
		return err
	}
	return errors.Join(binary.Write(file, binary.LittleEndian, term), file.Close())
}
