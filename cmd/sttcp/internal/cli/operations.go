package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/proxy/ops"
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
		return withRemedy(f(cmd.Context(), c, args))
	}
	return cmd
}

// withRemedy adds a remedy to a connection error.
func withRemedy(err error) error {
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

const (
	aboutNames = "\nNAME is the name of a server in all services, or SERVICE/SERVER for one service."
	aboutDrain = `
The command waits until no connection needs the server, and lists those that still do. For a service
without a session it waits only with --timeout.`
	aboutReady = `
The command waits until every open connection that can join has a leg at the server, and lists the
others. Those of a stateful or a frozen FTP service are closed. It fails if a stateful server is not up
in the end. It refuses a copy if a client has got a response since the freeze was complete.`
	aboutFreeze = `
The command waits until each request has a response, and with a session until each transaction has
ended. If some do not within the timeout, all continue, and the command lists them and fails. With
--yes it then freezes nevertheless.`
	aboutThaw = `
With a session and one leg, the connections first move to a server that passes its health check.`
	aboutExit = `
The exit status is 0 if the command is done, 1 if it was refused or has failed, and 3 if it is in force,
but what it waited for has not happened.`
)

func (a *app) serverCmd() *cobra.Command {
	return group("server", "Drain, take out, return or promote a server",
		a.operationCmd(servers.DrainServer, "Send no new connections to a server (a stateful server becomes stale)", aboutNames+aboutDrain),
		a.operationCmd(servers.MaintServer, "Take a server out at once; connections that no other server can continue are closed", aboutNames),
		a.operationCmd(servers.ReadyServer, "Use a server again; for a stale one, first freeze the service, copy the data, and add --copied",
			aboutNames+aboutReady),
		a.operationCmd(servers.PromoteServer, "Make a server primary although it lacks data, if no other one can be", aboutNames))
}

func (a *app) serviceCmd() *cobra.Command {
	return group("service", "Freeze or thaw a service",
		a.operationCmd(servers.FreezeService, "Stop forwarding new data of a service's clients; connections stay open", aboutFreeze),
		a.operationCmd(servers.ThawService, "Continue after a freeze", aboutThaw))
}

// operationCmd returns a command that carries out an operation, and prints its progress and its result.
func (a *app) operationCmd(op servers.Action, short, long string) *cobra.Command {
	cmd := &cobra.Command{Use: string(op) + " NAME", Short: short, Args: exactly("NAME"), Long: short + "." + long + aboutExit}
	yes := cmd.Flags().Bool("yes", false, "go on even if this closes connections, makes a server stale or may lose data")
	operation := admin.OperationRequest{Op: op}
	var limit time.Duration
	switch flags := cmd.Flags(); op {
	case servers.ReadyServer:
		flags.BoolVar(&operation.Copied, "copied", false, "state that the server has got a copy of the data since the freeze was complete")
		flags.StringVar(&operation.From, "from", "", "with --copied: refuse the copy unless the server `SOURCE` has all data")
		flags.StringArrayVar(&operation.FreezeIDs, "freeze", nil, "with --copied: refuse the copy unless the freeze with this `ID` is in force")
	case servers.FreezeService:
		flags.DurationVar(&limit, "for", 0, "end the freeze after this `DURATION`, even if nobody thaws the service")
	case servers.ThawService:
		flags.StringArrayVar(&operation.FreezeIDs, "freeze", nil, "end only the freeze with this `ID`")
	}
	timeout := cmd.Flags().Duration("timeout", 0, fmt.Sprintf("wait at most this `DURATION` (default %v)", ops.DefaultTimeout(op)))
	return onNode(cmd, func(ctx context.Context, c *admin.Client, args []string) error {
		if cmd.Flags().Changed("timeout") && *timeout < time.Millisecond {
			return usagef(cmd, "--timeout must be at least 1ms")
		}
		if cmd.Flags().Changed("for") && limit < time.Millisecond {
			return usagef(cmd, "--for must be at least 1ms")
		}
		if cmd.Flags().Changed("from") && operation.From == "" { // a script has passed on an empty copy_from
			return usagef(cmd, "--from needs the name of a server")
		}
		describesCopy := operation.From != "" || len(operation.FreezeIDs) > 0
		if op == servers.ReadyServer && describesCopy && !operation.Copied {
			return usagef(cmd, "--from and --freeze need --copied")
		}
		operation.Name = args[0]
		operation.Confirmed = *yes
		operation.TimeoutMS = timeout.Milliseconds()
		operation.ForMS = limit.Milliseconds()
		hasPrintedCost := false
		done, err := c.Operate(ctx, operation, func(p ops.Progress) {
			hasPrintedCost = hasPrintedCost || len(p.Cost) > 0
			printProgress(a.out, p)
		})
		if !hasPrintedCost { // a node of an older version sends no progress
			printProgress(a.out, ops.Progress{Cost: done.Cost})
		}
		printResult(a.out, done)
		switch {
		case err != nil && done.Unfinished:
			return unfinishedError{err}
		case err != nil:
			return err
		case op == servers.FreezeService:
			fmt.Fprintf(a.out, "service %s is frozen: its clients wait until sttcp service thaw\n", args[0])
		case op == servers.ThawService:
			fmt.Fprintf(a.out, "service %s continues\n", args[0])
		}
		return nil
	})
}

func printProgress(w io.Writer, p ops.Progress) {
	for _, line := range p.Cost {
		fmt.Fprintln(w, line)
	}
	if p.Waiting != "" {
		fmt.Fprintln(w, "waiting", p.Waiting)
	}
}

// printResult prints the servers' new state, whether it is safe to go on, and the connections that remain.
func printResult(w io.Writer, done admin.OperationResult) {
	for _, s := range done.Servers {
		fmt.Fprintf(w, "server %s of service %s is %s\n", s.Name, s.Service, s.State)
	}
	if done.FreezeID != "" {
		fmt.Fprintln(w, "freeze ID:", done.FreezeID)
	}
	if done.Summary != "" {
		fmt.Fprintln(w, done.Summary)
	}
	var rows [][]any
	for _, r := range done.Remaining {
		clients := strings.Join(r.Clients, ",")
		if r.Connections > len(r.Clients) {
			clients += ",..."
		}
		rows = append(rows, []any{r.Service, r.Connections, clients, r.Reason})
	}
	table(w, "SERVICE|CONNECTIONS|CLIENTS|REASON", rows)
}

func (a *app) switchoverCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "switchover VIP [--to NODE]", Short: "Hand a virtual IP that this node serves over to another gateway, with its connections",
		Long: `Hand a virtual IP that this node serves over to another gateway, with its connections.

With spread, VIP is one shard as sttcp status names it, and any node takes the command. With --rebalance,
each shard of the virtual IP moves to the live gateway that it prefers, such as one that has returned.`,
		Args: exactly("VIP"),
	}
	to := cmd.Flags().String("to", "", "the `NODE` that takes over (default: the best one)")
	rebalance := cmd.Flags().Bool("rebalance", false, "with spread: give each gateway its own shards")
	yes := cmd.Flags().Bool("yes", false, "hand over although connections of services with tls, ssh or accept_proxy end")
	return onNode(cmd, func(ctx context.Context, c *admin.Client, args []string) error {
		if *rebalance && *to != "" {
			return usagef(cmd, "--rebalance and --to exclude each other")
		}
		was, err := c.Status(ctx)
		if err == nil {
			_, err = c.Switchover(ctx, admin.SwitchoverRequest{VIP: args[0], To: *to, Rebalance: *rebalance, Confirmed: *yes})
		}
		if err != nil {
			return err
		}
		return a.reportCluster(ctx, c, was, args[0])
	})
}

func (a *app) killCmd() *cobra.Command {
	var o admin.KillRequest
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

func (a *app) failoverCmd() *cobra.Command {
	var f admin.ConnFilter
	cmd := &cobra.Command{
		Use: "failover CLIENT", Short: "Try a failover with one connection, without touching a server",
		Long: `Drop the primary leg of one connection, so that it continues with its backup, as if its server
had failed. The server and all other connections are not affected. CLIENT is ADDRESS:PORT,
or an ADDRESS that has only one connection.

The command changes nothing unless the connection is protected. It refuses stateful services,
FTP and SSH, where the server would miss writes. It waits for the failover and for a new backup.`,
		Args: exactly("CLIENT"),
	}
	cmd.Flags().StringVar(&f.Service, "service", "", "consider only the connections of the service `NAME`")
	return onNode(cmd, func(ctx context.Context, c *admin.Client, args []string) error {
		f.Client = args[0]
		done, err := c.FailOver(ctx, f)
		if err == nil {
			printFailover(a.out, done)
		}
		return err
	})
}

func printFailover(w io.Writer, f ops.Failover) {
	fmt.Fprintf(w, "the connection of %s to service %s has failed over from %s to %s\n", f.Client, f.Service, f.From, f.To)
	switch {
	case f.Backup != "":
		fmt.Fprintf(w, "%s has joined it as its new backup\n", f.Backup)
	case f.AwaitsJoin != "":
		fmt.Fprintf(w, "it still waits for a new backup: %s\n", f.AwaitsJoin)
	default:
		fmt.Fprintf(w, "it gets no new backup: %s\n", f.CannotJoin)
	}
}
