package cli

import (
	"context"
	"log/slog"
	"os/signal"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/resync"
)

func (a *app) resyncCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "resync SERVICE --copy COMMAND", Short: "Automatically restore servers that have missed writes",
		Long: `Watch a stateful service until SIGTERM, and restore each server that has missed
writes (stale) or has responded differently (diverged). The unit
sttcp-resync@SERVICE runs this command. Run it on each gateway; it acts only on
the active gateway.

The command overwrites that server's data with a copy from the server that has
all data. It then freezes the service, copies what has changed since, and
marks the server ready. It leaves an operator's freeze, drain and maint alone.
The package includes the copy command copy-tree, which DATA.md describes.`,
		Args: exactly("SERVICE"),
	}
	var r resync.Resync
	command := cmd.Flags().String("copy", "",
		"the shell `COMMAND` that copies the data; its arguments are a step, the source address and the target address")
	cmd.Flags().DurationVar(&r.PrepareTimeout, "prepare-timeout", time.Hour, "copy for at most this `DURATION` while clients are still being served")
	cmd.Flags().DurationVar(&r.FreezeTimeout, "freeze-timeout", 10*time.Second, "make clients wait for at most this `DURATION`")
	cmd.Flags().IntVar(&r.CopiesPerHour, "copies-per-hour", 3, "start at most this `NUMBER` of copies per hour")
	return onNode(cmd, func(ctx context.Context, c *admin.Client, args []string) error {
		switch {
		case *command == "":
			return usagef(cmd, "--copy is required")
		case min(r.PrepareTimeout, r.FreezeTimeout) < time.Second:
			return usagef(cmd, "--prepare-timeout and --freeze-timeout must be at least 1s")
		case r.CopiesPerHour < 1:
			return usagef(cmd, "--copies-per-hour must be at least 1")
		}
		r.Gateway = c
		r.Service = args[0]
		r.Log = slog.New(slog.NewTextHandler(a.err, nil)).With("service", r.Service)
		r.Copy = resync.Shell(*command, r.Log)
		ctx, stop := signal.NotifyContext(ctx, unix.SIGTERM, unix.SIGINT)
		defer stop()
		r.Run(ctx)
		return nil
	})
}
