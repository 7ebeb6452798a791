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

// StartFRR starts FRR's daemons for BGP with BFD in a host, and gives them a configuration in the form of frr.conf. It does not
// wait for sessions. It can be called again after the host's programs were killed.
func StartFRR(ctx context.Context, h *lab.Host, config string) error {
	dir := h.File("frr")
	file := filepath.Join(dir, "frr.conf")
	err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0), os.Chmod(dir, 0o777), os.WriteFile(file, []byte(config), 0o644))
	if err != nil {
		return fmt.Errorf("configure FRR: %w", err)
	}
	// The daemons get a /var/tmp of their own, because they leave files there when they are killed.
	const script = `mount -t tmpfs none /var/tmp && daemon=$1 dir=$2 && shift 2 && exec /usr/lib/frr/$daemon --log stdout ` +
		`-f /dev/null -P 0 --limit-fds 1024 --vty_socket $dir -i $dir/$daemon.pid -z $dir/zserv.api "$@"`
	for _, daemon := range [][]string{{"zebra", dir}, {"bfdd", dir, "--bfdctl", dir + "/bfdd.sock"}, {"bgpd", dir}} {
		args := append([]string{"--mount", "sh", "-c", script, "sh"}, daemon...)
		p, err := h.Start(daemon[0], exec.Command("unshare", args...))
		if err != nil {
			return err
		}
		err = lab.Until(ctx, daemon[0], func() error {
			_, err := os.Stat(filepath.Join(dir, daemon[0]+".vty"))
			return err
		})
		if err != nil {
			return fmt.Errorf("%w; its log: %s", err, p.Log())
		}
	}
	_, err = Vtysh(ctx, h, "-f", file)
	return err
}

// Vtysh runs FRR's shell for the daemons of a host.
func Vtysh(ctx context.Context, h *lab.Host, args ...string) (string, error) {
	return h.Run(ctx, "vtysh", append([]string{"--vty_socket", h.File("frr")}, args...)...)
}
