package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"sttcp/cmd/admin"
	"sttcp/cmd/admin/events"
)

func (a *app) serversCmd() *cobra.Command {
	list := func(c *admin.Client, ctx context.Context) (admin.Servers, error) {
		all, err := c.Servers(ctx)
		return admin.Servers{Servers: all}, err
	}
	text := func(w io.Writer, s admin.Servers) { printServers(w, s.Servers) }
	return showCmd(a, "servers", "Show the servers of all services", list, text)
}

func (a *app) connectionsCmd() *cobra.Command {
	var f admin.ConnFilter
	var last admin.Connections
	list := func(c *admin.Client, ctx context.Context) (_ admin.Connections, err error) {
		last, err = c.Connections(ctx, f)
		return last, err
	}
	cmd := showCmd(a, "connections", "Show open connections and whether each would survive a failure",
		list, printConnections)
	cmd.PostRunE = func(*cobra.Command, []string) error { // a script must not mistake an incomplete list for an empty one
		if last.Unknown != "" {
			return errors.New("the list is incomplete")
		}
		return nil
	}
	filterFlags(cmd, &f)
	cmd.AddCommand(a.withJSON(a.killCmd()), a.withJSON(a.failoverCmd()))
	return cmd
}

func filterFlags(cmd *cobra.Command, f *admin.ConnFilter) {
	cmd.Flags().StringVar(&f.Service, "service", "", "only connections to the service `NAME`")
	cmd.Flags().StringVar(&f.Client, "client", "", "only connections from `ADDRESS`, ADDRESS:PORT or ADDRESS/BITS")
	cmd.Flags().StringVar(&f.Server, "server", "", "only connections that use the server `NAME` (or SERVICE/NAME)")
}

// eventsCmd returns the events command. With --watch it prints each event once.
func (a *app) eventsCmd() *cobra.Command {
	var read events.Cursor
	return showCmd(a, "events", "Show a node's last 1000 events; --watch follows new events",
		func(c *admin.Client, ctx context.Context) (events.Page, error) {
			p, err := c.Events(ctx, read)
			if err == nil {
				read = p.Cursor
			}
			return p, err
		}, printEvents)
}

// showCmd returns a command that prints the result of get as text or JSON, once or repeatedly.
func showCmd[T any](
	a *app, use, short string, get func(*admin.Client, context.Context) (T, error), text func(io.Writer, T),
) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Args: exactly()}
	asJSON := cmd.Flags().Bool("json", false, "print JSON; with --watch, one line per update")
	watch := cmd.Flags().Bool("watch", false, "repeat every second until interrupted")
	return onNode(cmd, func(ctx context.Context, c *admin.Client, _ []string) error {
		show := func(ctx context.Context) ([]byte, error) {
			data, err := get(c, ctx)
			if err != nil {
				return nil, err
			}
			var out bytes.Buffer
			text(&out, data)
			if *asJSON && (out.Len() > 0 || !*watch) { // with --watch, print nothing if there are no new events
				out.Reset()
				layout := indented
				if *watch {
					layout = oneLine
				}
				err = printJSON(&out, data, layout)
			}
			return out.Bytes(), err
		}
		if *watch {
			return a.watch(ctx, show, isTerminal(a.out) && !*asJSON && use != "events")
		}
		page, err := show(ctx)
		if err == nil {
			_, err = a.out.Write(page)
		}
		return err
	})
}

// watch prints a page every second until ctx ends or a signal arrives. Errors after the first page do not end it, because the node may be
// restarting.
func (a *app) watch(ctx context.Context, show func(context.Context) ([]byte, error), redraw bool) error {
	ctx, cancel := signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM)
	defer cancel()
	tick := time.NewTicker(a.redraw)
	defer tick.Stop()
	for first, silent := true, false; ; first = false {
		page, err := show(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil && first:
			return err
		case err != nil && !silent:
			fmt.Fprintln(a.err, "sttcp:", withRemedy(err))
		}
		silent = err != nil
		if redraw && err == nil {
			page = append([]byte("\x1b[H\x1b[2J"), page...) // one write, so that the terminal does not flicker
		}
		if _, err := a.out.Write(page); err != nil {
			return fmt.Errorf("print: %w", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// isTerminal reports whether w is a terminal.
func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	return err == nil
}
