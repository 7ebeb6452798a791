package cli

import (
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
	"sttcp/cmd/sttcp/internal/explain"
)

const aboutCompare = `Watch the connections of a service, and show where the responses of its two
servers differ. At the end, print masks that cover the differences, and list the
differences for which no mask was found.

Start it on the active gateway, and then use the application as usual. The
command ends after --count differing exchanges, when the clients pause for 10s
after a difference, after --duration, or at Ctrl-C.

The output contains the clients' data, such as passwords. So only the owner of
the admin socket may use this command. The gateway stores nothing.`

const (
	tickEvery = 500 * time.Millisecond // see explain.Comparison.Tick
	// A client may send a value back that has differed, so the command goes on for a while after a difference.
	afterCount = time.Second
	afterPause = 10 * time.Second
)

// comparison is one run of the command compare.
type comparison struct {
	request  admin.CompareRequest
	options  explain.Options
	count    int           // 0: no limit
	duration time.Duration // 0: no limit
}

func (a *app) compareCmd() *cobra.Command {
	var c comparison
	cmd := &cobra.Command{
		Use: "compare SERVICE", Short: "Show where two servers' responses differ, and suggest masks",
		Long: aboutCompare, Args: exactly("SERVICE"),
	}
	flags := cmd.Flags()
	flags.StringVar(&c.request.Client, "client", "", "watch only the clients at `ADDRESS`, ADDRESS:PORT or ADDRESS/BITS")
	flags.IntVar(&c.count, "count", 20, "end after `N` differing exchanges; 0: neither then nor at a pause")
	flags.DurationVar(&c.duration, "duration", 2*time.Minute, "end after this `TIME`; 0: no limit")
	flags.BoolVar(&c.options.All, "all", false, "show each exchange, also equal ones")
	asHex := flags.Bool("hex", false, "show all bytes as hex")
	asText := flags.Bool("text", false, "show all bytes as text")
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		c.request.Service = args[0]
		switch {
		case *asHex && *asText:
			return usagef(cmd, "--hex and --text exclude each other")
		case c.count < 0 || c.duration < 0:
			return usagef(cmd, "--count and --duration cannot be negative")
		case *asHex:
			c.options.Format = explain.Hex
		case *asText:
			c.options.Format = explain.Text
		}
		return nil
	}
	return onNode(cmd, func(ctx context.Context, node *admin.Client, _ []string) error { return a.compare(ctx, node, c) })
}

func (a *app) compare(ctx context.Context, node *admin.Client, c comparison) error {
	ctx, cancel := signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM)
	defer cancel()
	var settings explain.Settings
	stream, err := node.Compare(ctx, c.request, &settings)
	if err != nil {
		return err
	}
	defer stream.Close()
	c.options.Width = widthOf(a.out)
	c.options.Color = isTerminal(a.out) && os.Getenv("NO_COLOR") == ""
	c.options.Now = time.Now()
	found, err := explain.New(a.out, settings, c.options)
	if err != nil {
		return err
	}
	fmt.Fprintln(a.err, c.announcement())
	if err = c.follow(stream, found); ctx.Err() != nil {
		err = nil // the operator has ended it
	}
	_, printErr := found.Advise() // also after an error, because the records so far may be enough
	return errors.Join(err, printErr)
}

// announcement says what the command waits for.
func (c comparison) announcement() string {
	text := "Watching service " + c.request.Service
	if c.request.Client != "" {
		text += " (client " + c.request.Client + ")"
	}
	if c.duration > 0 {
		text += fmt.Sprintf(" for up to %v", c.duration)
	}
	return text + ". Use the application now, best with several connections. Ctrl-C prints the advice."
}

// follow passes records on until the command knows enough, or its time is over.
func (c comparison) follow(stream *admin.Comparison, found *explain.Comparison) error {
	began := time.Now()
	lastTick, lastRecord, lastBelowCount := began, began, began
	for {
		records, err := stream.Next()
		now := time.Now()
		for _, r := range records {
			found.Add(r)
			lastRecord = now
		}
		if err != nil {
			return err
		}
		if now.Sub(lastTick) >= tickEvery {
			found.Tick()
			lastTick = now
		}
		differing := found.Result().Differing
		if differing < c.count {
			lastBelowCount = now
		}
		hasCount := now.Sub(lastBelowCount) >= afterCount
		hasPaused := differing > 0 && now.Sub(lastRecord) >= afterPause
		knowsEnough := c.count > 0 && (hasCount || hasPaused)
		if knowsEnough || c.duration > 0 && now.Sub(began) >= c.duration {
			return nil
		}
	}
}

// widthOf returns the number of columns of a terminal, and a usual one for a file.
func widthOf(w io.Writer) int {
	if f, ok := w.(*os.File); ok {
		if size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ); err == nil && size.Col > 0 {
			return int(size.Col)
		}
	}
	return 120
}
