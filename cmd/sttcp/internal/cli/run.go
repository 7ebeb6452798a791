package cli

import (
	"log/slog"

	"github.com/spf13/cobra"

	"sttcp/cmd/admin/events"
	"sttcp/cmd/sttcp/internal/node"
	"sttcp/configs"
)

// ownHost selects all checks of the host on which a configuration will run.
var ownHost = configs.Host{Interfaces: true, Files: true}

func (a *app) runCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run [-c FILE]",
		Short: "Run a node until SIGTERM or SIGINT",
		Long: `Run a node in the foreground. Its log goes to standard error. When the node serves its
services, it logs "ready" and notifies systemd (Type=notify).

SIGTERM and SIGINT stop the node after its connections have ended, or after the time
of "drain" in the configuration. A second signal closes the connections at once.
SIGHUP reloads the configuration. SIGUSR2 stops the daemon but keeps the connections
for the next one.

Flags and environment variables override the file's keys outside virtual_ips, so all
nodes can share one file. For node.name, the first of these counts: --set node.name=g1
or --node-name g1; STTCP_NODE_NAME=g1 in the environment; the same line in the file
beside FILE with the extension .env; FILE itself. A reload keeps the overrides.`,
		Args: exactly(),
	}
	source := configFlags(cmd)
	inherited := cmd.Flags().Uint(inheritFlag, 0, "read the former daemon's configuration from this `DESCRIPTOR`")
	cmd.Flags().Lookup(inheritFlag).Hidden = true
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *inherited != 0 {
			if err := source.inherit(*inherited); err != nil {
				return err
			}
		}
		o := node.Options{Version: Version(), Events: events.NewBuffer()}
		cfg, err := source.load(ownHost)
		if err != nil {
			return err
		}
		lines := node.NewLogWriter(a.err)
		a.err = lines
		a.flush = lines.Flush
		o.ConnLog = node.NewLogger(cfg.Log, lines)
		o.LogLost = lines.Lost
		o.Log = slog.New(slog.NewMultiHandler(o.ConnLog.Handler(), o.Events.Handler()))
		o.Next = nextDaemon(source.arguments(cfg), o.Log, lines.Flush)
		o.Again = sameDaemon(source, source.arguments(cfg), lines.Flush)
		return node.Run(cmd.Context(), cfg, o)
	}
	return cmd
}
