package cli

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime/debug"

	"github.com/spf13/cobra"

	"sttcp/cmd/admin/events"
	"sttcp/cmd/sttcp/internal/node"
	"sttcp/cmd/sttcp/internal/node/reload"
	"sttcp/configs"
	"sttcp/proxy/support/panics"
	"sttcp/proxy/support/requestlog"
)

// ownHost selects all checks of the host on which a configuration will run.
var ownHost = configs.HostChecks{Interfaces: true, Files: true}

func (a *app) runCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run [-c FILE]",
		Short: "Run a node until SIGTERM or SIGINT",
		Long: `Run a node in the foreground. Its log goes to standard error. Once the node is
serving its services, it logs "ready" and notifies systemd (Type=notify).

SIGTERM and SIGINT stop the node after its connections have closed, or after the
configured "drain" time. A second signal closes the connections immediately.
SIGHUP reloads the configuration. SIGUSR2 stops the daemon but keeps the
connections for the next one.

Flags and environment variables override the keys outside the services, so
all nodes can share one file. For node.name, the order of precedence is: --set
node.name=g1 or --node-name g1; STTCP_NODE_NAME=g1 in the environment; the same
line in the file next to FILE with the extension .env; FILE itself. A reload
keeps the overrides.`,
		Args: exactly(),
	}
	source := configFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return a.runNode(cmd.Context(), source) }
	return cmd
}

// runNode runs the daemon: at startup, after a reload, or after a failed reload was rolled back.
func (a *app) runNode(ctx context.Context, source *configInput) (err error) {
	prev, refusal := inheritFallback()
	if refusal != "" {
		if source.content, err = prev.resume(); err != nil {
			return err
		}
		prev = nil
	}
	lines := node.NewLogWriter(a.err)
	a.err = lines
	a.flush = lines.Flush
	o := node.Options{Version: Version(), Events: events.NewBuffer(), LogLost: lines.Lost, LogShortages: lines.Shortages, Refusal: refusal}
	if prev != nil {
		source.content = prev.checked()
		fallBack := func(cause error) error { return prev.exec(cause, []string{"-c", source.file}, lines.Flush) }
		o.Fallback = &reload.Rollback{Exec: fallBack, Release: prev.close}
	}
	cfg, err := loadForRun(source)
	switch {
	case err != nil && o.Fallback != nil:
		return o.Fallback.Exec(err)
	case err != nil && refusal != "":
		return fmt.Errorf("the new daemon could not start after the reload: %s; the previous configuration also failed: %w", refusal, err)
	case err != nil:
		return err
	}
	debug.FreeOSMemory() // reading large lists leaves several times their size as garbage
	log := node.NewLogger(cfg.Log, lines)
	o.ConnLog = lines.ForClients(log)
	o.Log = slog.New(slog.NewMultiHandler(log.Handler(), o.Events.Handler()))
	o.Requests = requestlog.New(cfg.Log, lines)
	panics.LogTo(o.Log)
	if o.ConfigFile, err = filepath.Abs(source.file); err != nil {
		return fmt.Errorf("locate %s: %w", source.file, err)
	}
	o.Next = nextDaemon(source.content, source.arguments(cfg), lines.Flush)
	return node.Run(ctx, cfg, o)
}

// loadForRun loads a daemon's configuration. If the gateway is already running, a missing interface is only a finding, because the other
// virtual IPs need their daemon.
func loadForRun(source *configInput) (*configs.Config, error) {
	if cfg, err := source.load(configs.HostChecks{Files: true}); err == nil && node.HasPredecessor(cfg.Node) {
		return cfg, nil
	}
	return source.load(ownHost)
}
