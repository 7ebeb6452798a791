package cli

import (
	"fmt"
	"log/slog"
	"path/filepath"

	"github.com/spf13/cobra"

	"sttcp/configs"
)

func (a *app) cleanupCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cleanup [--run-dir DIR] [--bpf-dir DIR]",
		Short: "Remove what a dead gateway left behind on this host",
		Long: `Remove what a gateway left behind when its daemon exited without a clean
stop: the workers, the virtual IPs, the routing rules, the nftables table, the
socket keeper and the data plane. Connections that the kernel still forwards
are lost. To keep them, start the gateway instead.

The command prints what it removes, and fails if a gateway is running. It reads
no configuration, so it runs no notify command. It keeps node.state_dir, which
lists the stale servers.`,
		Args: exactly(),
	}
	var dirs configs.Node
	cmd.Flags().StringVar(&dirs.RunDir, "run-dir", "/run/sttcp", "the `DIR` the gateway used as node.run_dir")
	cmd.Flags().StringVar(&dirs.BPFDir, "bpf-dir", "/sys/fs/bpf/sttcp", "the `DIR` the gateway used as node.bpf_dir")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if !filepath.IsAbs(dirs.RunDir) || !filepath.IsAbs(dirs.BPFDir) {
			return usagef(cmd, "--run-dir and --bpf-dir must be absolute paths")
		}
		removed, err := a.cleanUp(dirs, slog.New(slog.NewTextHandler(a.err, &slog.HandlerOptions{Level: slog.LevelWarn})))
		a.result = map[string][]string{"removed": append([]string{}, removed...)}
		for _, what := range removed {
			fmt.Fprintln(a.out, "removed", what)
		}
		if len(removed) == 0 && err == nil {
			fmt.Fprintln(a.out, "nothing to remove")
		}
		return err
	}
	return cmd
}
