package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"sttcp/e2e/harness/lab"
)

// StartResync starts `sttcp resync` beside the gateway. It may copy much more often than by default.
func (g *Gateway) StartResync(service, copyCommand string) (*lab.Process, error) {
	path, err := program()
	if err != nil {
		return nil, err
	}
	return g.Host.Start("resync", exec.Command(path, "resync", service, "--copy", copyCommand, "--copies-per-hour", "1000", "-c", g.File))
}

// rootConfig returns the ssh_config with which root logs in to a server of StartRootSSHD.
func (k *SSHKeys) rootConfig() []byte {
	return fmt.Appendf(nil, "IdentityFile %s\nUserKnownHostsFile %s\nKexAlgorithms curve25519-sha256\n", k.User.File, k.knownHosts())
}

// StartRootSSHD is StartSSHD for servers whose root can log in to each other.
func StartRootSSHD(ctx context.Context, h *lab.Host, keys *SSHKeys) (*lab.Process, error) {
	dir := filepath.Join(SSHHome(h), "root/.ssh")
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(dir+"/config", keys.rootConfig(), 0o600)); err != nil {
		return nil, err
	}
	return StartSSHD(ctx, h, keys, "StrictModes no\nAuthorizedKeysFile "+keys.User.File+".pub")
}

// WriteRootClient writes a program `ssh` into a directory, which logs in to the servers of StartRootSSHD.
func (k *SSHKeys) WriteRootClient(dir string) error {
	return errors.Join(
		os.WriteFile(dir+"/ssh.conf", k.rootConfig(), 0o600),
		os.WriteFile(dir+"/ssh", []byte("#!/bin/sh\nexec /usr/bin/ssh -F \"$0.conf\" \"$@\"\n"), 0o755))
}
