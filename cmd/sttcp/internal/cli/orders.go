package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/proxy/servers"
)

// onNode adds the flags that select a node, and makes the command run f with a client of this node.
func onNode(cmd *cobra.Command, f func(ctx context.Context, c *admin.Client, args []string) error) *cobra.Command {
	source := configFlags(cmd)
	socket := cmd.Flags().String("socket", "", "the node's admin socket, a `PATH` or HOST:PORT, instead of -c")
	token := cmd.Flags().String("token-file", "", "the `FILE` with the token, for --socket HOST:PORT")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *socket == "" {
			// The node may still run although an interface or file of its configuration is missing now.
			cfg, err := source.load(configs.Host{})
			if errors.Is(err, fs.ErrNotExist) && !cmd.Flags().Changed("config") {
				return fmt.Errorf("%s does not exist: select a node with -c FILE (its configuration) or --socket PATH "+
					"(its admin socket)", source.file)
			}
			if err != nil {
				return fmt.Errorf("%w; to reach a running node without this file, "+
					"use --socket PATH (usually --socket /run/sttcp/admin.sock)", err)
			}
			_, *socket = cfg.AdminAddr()
			if *token == "" {
				*token = cfg.Admin.TokenFile
			}
		}
		word := ""
		if *token != "" {
			var err error
			if word, err = admin.ReadToken(*token); err != nil {
				return err
			}
		}
		c := admin.Dial(*socket, word)
		defer c.Close()
		return explain(f(cmd.Context(), c, args))
	}
	return cmd
}

// explain adds a remedy to a connection error.
func explain(err error) error {
	switch {
	case errors.Is(err, admin.ErrToken):
		return fmt.Errorf("%w: use --token-file FILE", err)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ECONNREFUSED):
		return fmt.Errorf("%w: no node runs there: start it with sttcp run, or select another one with -c FILE or --socket PATH", err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: run this command as root", err)
	}
	return err
}

func (a *app) serverCmd() *cobra.Command {
	const long = "\nNAME is the name of a server in all services, or SERVICE/SERVER for one service."
	return group("server", "Give orders about a server",
		a.orderCmd(servers.DrainServer, "Send no new connections to a server (a stateful server becomes stale)", long),
		a.orderCmd(servers.MaintServer, "Take a server out at once; connections that no other server can continue are closed", long),
		a.orderCmd(servers.ReadyServer, "Use a server again; for a stale one, first freeze the service and copy the data", long),
		a.orderCmd(servers.PromoteServer, "Make a server primary although it lacks data, if no other one can be", long))
}

func (a *app) serviceCmd() *cobra.Command {
	return group("service", "Give orders about a service",
		a.orderCmd(servers.FreezeService, "Stop forwarding new data of a service's clients; connections stay open", ""),
		a.orderCmd(servers.ThawService, "Continue after a freeze", ""))
}

// orderCmd returns a command that carries out an order and prints its cost and the servers' new state.
func (a *app) orderCmd(op servers.Action, short, long string) *cobra.Command {
	cmd := &cobra.Command{Use: string(op) + " NAME", Short: short, Args: exactly("NAME"), Long: short + "." + long}
	yes := cmd.Flags().Bool("yes", false, "carry out an order that closes connections, makes a server stale or may lose data")
	return onNode(cmd, func(ctx context.Context, c *admin.Client, args []string) error {
		done, err := c.Order(ctx, admin.Order{Name: args[0], Op: op, Confirmed: *yes})
		if err != nil {
			return err
		}
		for _, line := range done.Cost {
			fmt.Fprintln(a.out, line)
		}
		for _, s := range done.Servers {
			fmt.Fprintf(a.out, "server %s of service %s is %s\n", s.Name, s.Service, s.State)
		}
		switch op {
		case servers.FreezeService:
			fmt.Fprintf(a.out, "service %s is frozen: its clients wait until sttcp service thaw\n", args[0])
		case servers.ThawService:
			fmt.Fprintf(a.out, "service %s continues\n", args[0])
		}
		return nil
	})
}

func (a *app) switchoverCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "switchover VIP [--to NODE]", Short: "Hand a virtual IP that this node serves over to another gateway, with its connections",
		Args: exactly("VIP"),
	}
	to := cmd.Flags().String("to", "", "the `NODE` that takes over (default: the best one)")
	return onNode(cmd, func(ctx context.Context, c *admin.Client, args []string) error {
		now, err := c.Switchover(ctx, admin.SwitchoverOrder{VIP: args[0], To: *to})
		if err == nil {
			fmt.Fprintf(a.out, "virtual IP %s is served by %s\n", now.Name, activeName(now))
		}
		return err
	})
}

func (a *app) killCmd() *cobra.Command {
	var o admin.KillOrder
	cmd := &cobra.Command{
		Use: "kill [CLIENT:PORT]", Short: "Reset connections on the client's and the servers' side",
		Long: `Reset connections on the client's and the servers' side: the connection of CLIENT:PORT,
or all that match the flags. Several connections require --yes.`,
		Args: cobra.MaximumNArgs(1),
	}
	filterFlags(cmd, &o.ConnFilter)
	cmd.Flags().BoolVar(&o.Confirmed, "yes", false, "reset several connections")
	return onNode(cmd, func(ctx context.Context, c *admin.Client, args []string) error {
		if len(args) == 1 {
			o.Client = args[0]
		}
		n, err := c.Kill(ctx, o)
		if err == nil {
			fmt.Fprintf(a.out, "%d reset\n", n)
		}
		return err
	})
}
