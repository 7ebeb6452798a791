// Package cli implements the command line of sttcp.
//
// A command prints its result to standard output, and an error to standard error as one line `sttcp: ...` (`check`: a line for each error).
// The exit status is 0 for success, 1 for a failure, 2 for a usage error, and 3 for a command that has taken effect but timed out while
// waiting, such as a drain whose connections are still open. `try` has additional statuses for its verdicts, and `status --check` has those
// of a monitoring plugin.
//
// Commands connect to a running node at its admin socket. --socket names this socket, or -c the
// configuration of the node.
package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sttcp/cmd/sttcp/internal/node"
	"sttcp/configs"
	"sttcp/proxy/protocol"
)

// app is one execution of the command line.
type app struct {
	out, err     io.Writer
	redraw       time.Duration // interval of --watch
	checkTimeout time.Duration // limit of `status --check`
	flush        func()        // writes the log lines that are still buffered
	result       any           // what the command has done, for --json; a struct or a map

	cleanUp func(configs.Node, *slog.Logger) (removed []string, err error) // node.CleanUp, except in tests
}

// Run executes a command and returns the exit status. args do not include the program's name. `run`
// stops when ctx ends, as after SIGTERM.
func Run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	return newApp(stdout, stderr).run(ctx, args)
}

func newApp(stdout, stderr io.Writer) *app {
	return &app{out: stdout, err: stderr, redraw: time.Second, checkTimeout: checkTimeout, flush: func() {}, cleanUp: node.CleanUp}
}

// Commands returns the tree of commands, as the source of the manual pages. They cannot be executed.
func Commands() *cobra.Command { return new(app).root() }

func (a *app) run(ctx context.Context, args []string) int {
	root := a.root()
	root.SetArgs(append([]string{}, args...)) // with nil, cobra would use os.Args
	root.SetOut(a.out)
	root.SetErr(a.err)
	cmd, err := root.ExecuteContextC(ctx)
	// After a usage error, the flag may not have been parsed, so only the arguments show it.
	isPlugin := cmd.Name() == "status" && (cmd.Flags().Changed("check") || slices.Contains(args, "--check"))
	if isPlugin && err != nil {
		return a.finishPlugin(err)
	}
	status := a.status(err)
	a.flush()
	return status
}

// usageError is an error in the command-line arguments.
type usageError string

func (e usageError) Error() string { return string(e) }

// unfinishedError is the error of a command that has taken effect, but timed out while waiting for connections.
type unfinishedError struct{ error }

// errPrinted means that the reasons have already been printed.
var errPrinted = errors.New("failed")

// status prints an error and returns the exit status.
func (a *app) status(err error) int {
	if err == nil {
		return 0
	}
	if verdict, ok := errors.AsType[verdictError](err); ok {
		return verdictStatus[verdict.Verdict]
	}
	if !errors.Is(err, errPrinted) { // joined errors have several lines
		fmt.Fprintf(a.err, "sttcp: %s\n", protocol.Printable(strings.ReplaceAll(err.Error(), "\n", "; ")))
	}
	switch {
	case errors.As(err, new(usageError)):
		return 2
	case errors.As(err, new(unfinishedError)):
		return 3
	}
	return 1
}

func (a *app) root() *cobra.Command {
	root := group("sttcp", "ST-TCP gateway: TCP connections that survive the failure of their server", a.versionCmd())
	addSection(root, "Set up and run a node:",
		a.tryCmd(), a.withJSON(a.checkCmd()), a.doctorCmd(), a.runCmd(), a.withJSON(a.reloadCmd()), a.withJSON(a.cleanupCmd()), a.sshdConfigCmd())
	addSection(root, "See what is happening:", a.statusCmd(), a.serversCmd(), a.connectionsCmd(), a.eventsCmd(), a.compareCmd(), a.traceCmd())
	addSection(root, "Maintain servers and gateways:", a.serverCmd(), a.serviceCmd(), a.withJSON(a.resyncCmd()), a.withJSON(a.switchoverCmd()))
	addExamples(root)
	wrapFlags(root)
	addCompletions(root)
	root.Version = versionLine()
	root.SetVersionTemplate("{{.Version}}\n")
	root.SilenceErrors = true
	root.SilenceUsage = true
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error { return usagef(cmd, "%v", err) })
	return root
}

// group returns a command that only has subcommands. It reports an unknown subcommand itself, because cobra's
// message has several lines.
func group(use, short string, sub ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Args: cobra.ArbitraryArgs}
	cmd.AddCommand(sub...)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var names []string
		for _, c := range cmd.Commands() {
			if c.IsAvailableCommand() {
				names = append(names, c.Name())
			}
		}
		if len(args) == 0 {
			return usagef(cmd, "a command is missing: %s", strings.Join(names, ", "))
		}
		return usagef(cmd, "unknown command %q; commands: %s", args[0], strings.Join(names, ", "))
	}
	return cmd
}

// usagef returns a usageError that refers to the command's help.
func usagef(cmd *cobra.Command, format string, args ...any) error {
	return usageError(fmt.Sprintf(format+" (see %s --help)", append(args, cmd.CommandPath())...))
}

// exactly requires one argument for each name.
func exactly(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) < len(names):
			return usagef(cmd, "%s is missing", names[len(args)])
		case len(args) > len(names):
			return usagef(cmd, "unexpected argument %q", args[len(names)])
		}
		return nil
	}
}

// version is set by the Makefile, through the linker.
var version string

// Version returns the version of this program, or its commit if it has none.
func Version() string {
	if info, ok := debug.ReadBuildInfo(); ok && version == "" {
		return cmp.Or(info.Main.Version, "devel")
	}
	return version
}

func versionLine() string {
	return fmt.Sprintf("sttcp %s %s %s/%s", Version(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

func (a *app) versionCmd() *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version", Args: exactly(),
		Run: func(*cobra.Command, []string) { fmt.Fprintln(a.out, versionLine()) },
	}
}
