package doctor

import (
	"errors"
	"os"
	"path/filepath"
)

// directories checks run_dir and state_dir, which `run` creates if necessary.
func directories(h *checkInput) []finding {
	if h.cfg == nil {
		return nil
	}
	return []finding{
		checkDirectory("node.run_dir", h.cfg.Node.RunDir),
		checkDirectory("node.state_dir", h.cfg.Node.StateDir),
	}
}

// checkDirectory creates and removes a file in the directory, or in the nearest existing parent. Permissions
// alone would not reveal read-only mounts and full disks.
func checkDirectory(key, dir string) finding {
	at := nearest(dir)
	f, err := os.CreateTemp(at, ".sttcp-doctor-*")
	if err != nil {
		return fail("run as root, chown "+at+", or change "+key, "%s %s cannot be written to (%v)", key, dir, err)
	}
	if err := errors.Join(f.Close(), os.Remove(f.Name())); err != nil {
		return warn("remove "+f.Name(), "%s %s (%v)", key, dir, err)
	}
	return ok("%s %s can be written to", key, dir)
}

// nearest returns dir or its nearest existing parent.
func nearest(dir string) string {
	for filepath.Dir(dir) != dir {
		if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
			break
		}
		dir = filepath.Dir(dir)
	}
	return dir
}
