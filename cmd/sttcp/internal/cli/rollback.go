package cli

import (
	"bufio"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"reflect"

	"golang.org/x/sys/unix"

	"sttcp/configs"
)

// rollbackFiles holds a daemon's program and configuration as open files, which the daemon passes to its successor. If the successor cannot
// start, it executes the old program with the old configuration. A failed reload therefore changes nothing, even if both files have been
// removed from the disk. The successor's own configuration follows the old one. Both are gobs, because JSON is too slow for large lists.
type rollbackFiles struct{ program, configuration *os.File }

// The daemons pass descriptors in the environment.
const (
	fallbackVariable = "_STTCP_FALLBACK" // to the successor: the descriptors of the program and the configuration
	refusalVariable  = "_STTCP_REFUSAL"  // from the successor on a rollback: why it could not start
)

// newRollbackFiles returns the files with which a successor can roll back to this daemon. checked is the output of checkReload.
func newRollbackFiles(content *configs.File, checked []byte) (*rollbackFiles, error) {
	fd, err := unix.MemfdCreate("configuration", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("keep the running configuration: %w", err)
	}
	f := &rollbackFiles{configuration: os.NewFile(uintptr(fd), "configuration")}
	if err = gob.NewEncoder(f.configuration).Encode(content); err == nil {
		_, err = f.configuration.Write(checked)
	}
	if err == nil {
		f.program, err = os.Open("/proc/self/exe")
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("keep the running program and configuration: %w", err), f.configuration.Close())
	}
	return f, nil
}

// inheritFallback returns the files that the previous daemon passed on, or nil. refusal is empty unless this daemon was started by a
// rollback. Child processes inherit neither the files nor the variables.
func inheritFallback() (f *rollbackFiles, refusal string) {
	defer os.Unsetenv(fallbackVariable)
	defer os.Unsetenv(refusalVariable)
	var program, configuration int
	if _, err := fmt.Sscan(os.Getenv(fallbackVariable), &program, &configuration); err != nil {
		return nil, ""
	}
	unix.CloseOnExec(program)
	unix.CloseOnExec(configuration)
	f = &rollbackFiles{os.NewFile(uintptr(program), "program"), os.NewFile(uintptr(configuration), "configuration")}
	return f, os.Getenv(refusalVariable)
}

// checked returns the configuration that the check before the reload has accepted, or nil if the previous daemon has not passed it on.
func (f *rollbackFiles) checked() (content *configs.File) {
	both := bufio.NewReader(io.NewSectionReader(f.configuration, 0, math.MaxInt64))
	if gob.NewDecoder(both).DecodeValue(reflect.Value{}) != nil || gob.NewDecoder(both).Decode(&content) != nil { // the zero Value skips the old one
		return nil
	}
	return content
}

// passOn makes the next program inherit the files and returns the variable that names them.
func (f *rollbackFiles) passOn() string {
	for _, file := range []*os.File{f.program, f.configuration} {
		_, _ = unix.FcntlInt(file.Fd(), unix.F_SETFD, 0) // it fails only for a closed file
	}
	return fmt.Sprintf("%s=%d %d", fallbackVariable, f.program.Fd(), f.configuration.Fd())
}

// exec rolls back after an error, by replacing this process with the old program. It returns only on failure.
func (f *rollbackFiles) exec(cause error, args []string, flush func()) error {
	program := fmt.Sprint("/proc/self/fd/", f.program.Fd())
	return errors.Join(cause, execRun(program, args, flush, f.passOn(), refusalVariable+"="+cause.Error()))
}

// resume completes a rollback in the restored daemon and returns its configuration.
func (f *rollbackFiles) resume() (content *configs.File, err error) {
	defer f.close()
	_ = os.WriteFile("/proc/self/comm", []byte(filepath.Base(os.Args[0])), 0) // the kernel named the process after the descriptor
	if err := gob.NewDecoder(io.NewSectionReader(f.configuration, 0, math.MaxInt64)).Decode(&content); err != nil {
		return nil, fmt.Errorf("read the previous daemon's configuration: %w", err)
	}
	return content, nil
}

func (f *rollbackFiles) close() { _, _ = f.program.Close(), f.configuration.Close() } // nothing was written that could be lost
