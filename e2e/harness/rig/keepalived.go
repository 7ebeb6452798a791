package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"sttcp/e2e/harness/lab"
)

// StartKeepalived starts keepalived for lab.VIP4 in two hosts, and waits until the master has the address and the backup is ready.
// extra contains further lines for the VRRP instance.
func StartKeepalived(ctx context.Context, master, backup *lab.Host, extra string) error {
	// With the highest priority, the master takes the address at once. Only the backup's priority affects the time of a failover.
	const highestPriority, defaultPriority = 255, 100
	return errors.Join(
		startKeepalived(ctx, master, "MASTER", highestPriority, extra),
		startKeepalived(ctx, backup, "BACKUP", defaultPriority, extra))
}

func startKeepalived(ctx context.Context, h *lab.Host, state string, priority int, extra string) error {
	const config = `vrrp_instance front {
  state %s
  priority %d
  interface eth0
  virtual_router_id 1
  %s
  virtual_ipaddress {
    %v/24
  }
}
`
	file := h.File("keepalived.conf")
	if err := os.WriteFile(file, fmt.Appendf(nil, config, state, priority, extra, lab.VIP4), 0o644); err != nil {
		return err
	}
	p, err := h.Start("keepalived", exec.Command("keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp",
		"--use-file", file, "--pid", file+".pid", "--vrrp_pid", file+".vrrp.pid"))
	if err != nil {
		return err
	}
	return lab.Until(ctx, fmt.Sprintf("keepalived in %s to be %s", h.Name, state), func() error {
		if log := p.Log(); !strings.Contains(log, "Entering "+state+" STATE") {
			return fmt.Errorf("its log: %s", log)
		}
		return nil
	})
}
