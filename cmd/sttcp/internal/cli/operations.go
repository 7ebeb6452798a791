package cli

import (
	"cmp"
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
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/servers"
)

// onNode adds the flags that select a node, and makes the command run f with a client of this node.
func onNode(cmd *cobra.Command, f func(ctx context.Context, c *admin.Client, args []string) error) *cobra.Command {
	return onNodeOf(configFlags(cmd), cmd, f)
}

// onNodeOf is onNode for a command that needs the configuration by which it has found the node.
func onNodeOf(source *configInput, cmd *cobra.Command, f func(ctx context.Context, c *admin.Client, args []string) error) *cobra.Command {
	socket := cmd.Flags().String("socket", "", "the node's admin socket, a `PATH` or HOST:PORT, instead of -c")
	token := cmd.Flags().String("token-file", "", "the `FILE` containing the token, for --socket HOST:PORT")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *socket == "" {
			address, tokenFile, err := source.findAdmin(cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			*socket = address
			*token = cmp.Or(*token, tokenFile)
		}
		word := ""
		if *token != "" {
			var err error
			if word, err = configs.ReadToken(*token); err != nil {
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
		return fmt.Errorf("%w: no node is running there: start it with sttcp run, or select another one with -c FILE or --socket PATH", err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: run this command as root", err)
	}
	return err
}

const (
	aboutNames = `

NAME is a server's name, which selects it in all services that use this name, or
SERVICE/SERVER. If one of the services refuses the command, nothing changes. A
name that stands for different hosts is refused.

If NAME selects a server of a stateful service, the command also acts on that
machine in all services with the same virtual IP and the same list of server
addresses, whatever its name is there.`
	aboutDrain = `

The command waits until no connection needs the server, and lists the
connections that still do. If the service cannot move open connections (it has
one leg and no "session"), the command waits only with --timeout.

WebSockets and event streams may never end. --close-streams resets them, spread
evenly over the timeout, so that their clients do not all reconnect at once.
Other responses run to their end, and so do the events that answer a POST.

A drained server of a stateful service misses writes. It becomes stale, and
needs a copy of the data before it can return to service.`
	aboutMaint = `

Connections fail over to another server where possible. The rest are closed.`
	aboutReady = `

The command waits until the server has joined every open connection that it can
join, and lists the other connections. In a stateful service, it closes those
other connections.

A stale server has missed writes. First freeze the service, then copy the data,
and then run this command with --copied. The gateway cannot check the data, but
it refuses the copy if a client has received a response since the freeze was
complete. The command fails if a stateful server does not come up.`
	aboutPromote = `

Use this only if no server with all the data can be recovered. Writes that the
promoted server has missed are lost.`
	aboutFreeze = `

The command waits until each request in flight has its response. If the service
has a "session", it also waits for open transactions to end. If that takes
longer than the timeout, the command cancels the freeze, lists the busy
connections, and fails. With --yes it freezes the service anyway.`
	aboutThaw = `

If the service has one leg and a "session", its connections first move to a
server that passes the health check, such as a newly promoted replica.`
	aboutExit = `

In a cluster, a standby passes the command to the active gateway.

The exit status is 0 if the command is done, 1 if it was refused or failed,
and 3 if it took effect but timed out while waiting.`
)

func (a *app) serverCmd() *cobra.Command {
	return group("server", "Drain, disable, enable or promote a server",
		a.operationCmd(servers.DrainServer, "Stop sending new connections to a server", aboutDrain+aboutNames),
		a.operationCmd(servers.MaintServer, "Take a server out of service immediately", aboutMaint+aboutNames),
		a.operationCmd(servers.ReadyServer, "Put a server back into service", aboutReady+aboutNames),
		a.operationCmd(servers.PromoteServer, "Make a server the primary even though it is missing data", aboutPromote+aboutNames))
}

func (a *app) serviceCmd() *cobra.Command {
	return group("service", "Pause (freeze) or continue (thaw) the requests of a service",
		a.operationCmd(servers.FreezeService, "Hold back new requests to a service; connections stay open", aboutFreeze),
		a.operationCmd(servers.ThawService, "Resume forwarding requests after a freeze", aboutThaw))
}

// operationCmd returns a command that carries out an operation, and prints its progress and its result.
func (a *app) operationCmd(op servers.Action, short, long string) *cobra.Command {
	cmd := &cobra.Command{Use: string(op) + " NAME", Short: short, Args: exactly("NAME"), Long: short + "." + long + aboutExit}
	yes := cmd.Flags().Bool("yes", false, "proceed even if this closes connections, makes a server stale or may lose data")
	operation := admin.OperationRequest{Op: op}
	var limit time.Duration
	switch flags := cmd.Flags(); op {
	case servers.DrainServer:
		flags.BoolVar(&operation.CloseStreams, "close-streams", false, "reset the WebSockets and event streams that cannot move")
	case servers.ReadyServer:
		flags.BoolVar(&operation.Copied, "copied", false, "confirm that the data was copied to the server after the freeze completed")
		flags.StringVar(&operation.From, "from", "", "with --copied: refuse the copy unless the server `SOURCE` has all the data")
		flags.StringArrayVar(&operation.FreezeIDs, "freeze", nil, "with --copied: refuse the copy unless the freeze with this `ID` is still active")
	case servers.FreezeService:
		flags.DurationVar(&limit, "for", 0, "end the freeze after this `DURATION`, even if nobody thaws the service")
	case servers.ThawService:
		flags.StringArrayVar(&operation.FreezeIDs, "freeze", nil, "end only the freeze with this `ID`")
	}
	timeout := cmd.Flags().Duration("timeout", 0, fmt.Sprintf("wait at most this `DURATION` (default %v)", ops.DefaultTimeout(op)))
	return a.withJSON(onNode(cmd, func(ctx context.Context, c *admin.Client, args []string) error {
		if cmd.Flags().Changed("timeout") && *timeout < time.Millisecond {
			return usagef(cmd, "--timeout must be at least 1ms")
		}
		if cmd.Flags().Changed("for") && limit < time.Millisecond {
			return usagef(cmd, "--for must be at least 1ms")
		}
		if cmd.Flags().Changed("from") && operation.From == "" { // a script passed an empty copy_from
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
		done, err := c.Operate(ctx, operation, func(p ops.Progress) { printProgress(a.out, p) })
		a.result = done
		printResult(a.out, done)
		switch {
		case err != nil && done.Unfinished:
			return unfinishedError{err}
		case err != nil:
			return err
		case op == servers.FreezeService:
			fmt.Fprintf(a.out, "service %s is frozen until sttcp service thaw %[1]s\n", args[0])
			fmt.Fprintln(a.out, "After a copy to a stale server, do not thaw: sttcp server ready NAME --copied ends the freeze.")
		case op == servers.ThawService:
			fmt.Fprintf(a.out, "service %s continues\n", args[0])
		}
		return nil
	}))
}

func printProgress(w io.Writer, p ops.Progress) {
	for _, line := range p.Cost {
		fmt.Fprintln(w, line)
	}
	if p.Waiting != "" {
		fmt.Fprintln(w, "waiting", p.Waiting)
	}
}

// printResult prints the servers' new state, whether it is safe to proceed, and the connections that remain.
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
		Use: "switchover VIP [--to NODE]", Short: "Move a virtual IP and its connections to another gateway",
		Long: `Hand a virtual IP over to another gateway, with its connections. On a standby,
the command needs --to. If the successor does not serve after about ten seconds,
the outcome is unknown: a stalled successor takes over when it continues.

With spread, VIP is one shard as shown by sttcp status, and you can run the
command on any node. With --rebalance, each shard of the virtual IP moves to its
preferred gateway among those that are alive. Use this after a gateway has
returned.`,
		Args: exactly("VIP"),
	}
	to := cmd.Flags().String("to", "", "the `NODE` that takes over (default: the best one)")
	rebalance := cmd.Flags().Bool("rebalance", false, "with spread: give each gateway its own shards")
	yes := cmd.Flags().Bool("yes", false, "hand over even if this closes connections to services with FTP, tls, ssh or accept_proxy")
	return onNode(cmd, func(ctx context.Context, c *admin.Client, args []string) error {
		if *rebalance && *to != "" {
			return usagef(cmd, "--rebalance and --to are mutually exclusive")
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
		Long: `Reset connections on the client's and the servers' side: the connection of
CLIENT:PORT, or all that match the flags. More than one match requires --yes.`,
		Args: cobra.MaximumNArgs(1),
	}
	filterFlags(cmd, &o.ConnFilter)
	cmd.Flags().BoolVar(&o.Confirmed, "yes", false, "reset multiple connections")
	return onNode(cmd, func(ctx context.Context, c *admin.Client, args []string) error {
		if len(args) == 1 {
			o.Client = args[0]
		}
		n, err := c.Kill(ctx, o)
		if err == nil {
			a.result = map[string]int{"reset": n}
			fmt.Fprintf(a.out, "%d reset\n", n)
		}
		return err
	})
}

func (a *app) failoverCmd() *cobra.Command {
	var f admin.ConnFilter
	cmd := &cobra.Command{
		Use: "failover CLIENT", Short: "Test failover on one connection, without touching a server",
		Long: `Disconnect one connection from its primary server, so that it continues on its
backup, as if the primary had failed. The server and all other connections are
not affected. CLIENT is ADDRESS:PORT, or an ADDRESS that has only one
connection.

The command changes nothing unless the connection is protected. It refuses
stateful services, FTP and SSH, where the server would miss writes. It waits for
the failover and for a new backup.`,
		Args: exactly("CLIENT"),
	}
	cmd.Flags().StringVar(&f.Service, "service", "", "consider only the connections of the service `NAME`")
	return onNode(cmd, func(ctx context.Context, c *admin.Client, args []string) error {
		f.Client = args[0]
		done, err := c.FailOver(ctx, f)
		if err == nil {
			a.result = done
			printFailover(a.out, done)
		}
		return err
	})
}

func printFailover(w io.Writer, f ops.Failover) {
	fmt.Fprintf(w, "the connection from %s to service %s has failed over from %s to %s\n", f.Client, f.Service, f.From, f.To)
	switch {
	case f.Backup != "":
		fmt.Fprintf(w, "%s has joined it as its new backup\n", f.Backup)
	case f.AwaitsJoin != "":
		fmt.Fprintf(w, "it is still waiting for a new backup: %s\n", f.AwaitsJoin)
	default:
		fmt.Fprintf(w, "it will get no new backup: %s\n", f.CannotJoin)
	}
}
