package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"sttcp/cmd/admin"
	"sttcp/proxy/dataplane/trace"
	"sttcp/proxy/support/wait"
)

// tracePoll is the pause between two reads of the flight recorder.
const tracePoll = 5 * time.Millisecond

type traceOptions struct {
	filter     admin.ConnFilter
	save, read string
	packets    bool
	duration   time.Duration
}

func (a *app) traceCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "trace", Short: "Show what happens to connections: waits, losses and failovers", Args: exactly(),
		Long: `Print a timeline of the selected connections, including those that open later:
what each connection waits for, retransmissions, full windows, different
responses, failed servers and takeovers. Ctrl-C stops it and prints the totals.

Run it as root on the gateway's host. It sees only this gateway's packets, from
now on. It does not record payloads.`,
	}
	var o traceOptions
	filterFlags(cmd, &o.filter)
	cmd.Flags().StringVar(&o.save, "save", "", "also save the records to `FILE`")
	cmd.Flags().StringVar(&o.read, "read", "", "print the saved `FILE`; this needs no gateway")
	cmd.Flags().BoolVar(&o.packets, "packets", false, "also print each packet, and each command from the daemon")
	cmd.Flags().DurationVar(&o.duration, "for", 0, "stop after this `DURATION`")
	onNode(cmd, func(ctx context.Context, c *admin.Client, _ []string) error { return a.traceLive(ctx, c, o) })
	live := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if o.read == "" {
			return live(cmd, args)
		}
		if o != (traceOptions{read: o.read, packets: o.packets}) {
			return usagef(cmd, "--read can only be combined with --packets")
		}
		return a.printTrace(o)
	}
	return cmd
}

func (a *app) printTrace(o traceOptions) error {
	file, err := os.Open(o.read)
	if err != nil {
		return err
	}
	defer file.Close()
	saved, err := trace.NewReader(file)
	if err != nil {
		return err
	}
	out := bufio.NewWriter(a.out)
	timeline := trace.NewTimeline(out, saved.Names, o.packets)
	err = saved.Each(func(r *trace.Record) error {
		timeline.Add(r)
		return nil
	})
	timeline.Finish()
	return errors.Join(err, out.Flush())
}

func (a *app) traceLive(ctx context.Context, c *admin.Client, o traceOptions) error {
	ctx, cancel := signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer cancel()
	readerConfig, err := c.PlanTrace(ctx, o.filter)
	if err != nil {
		return err
	}
	if err := a.record(ctx, readerConfig, o); err != nil {
		return errors.New(err.Error()) // withRemedy must not mistake a missing file for a missing node
	}
	return nil
}

// record switches the recorder on and prints and saves its records.
func (a *app) record(ctx context.Context, readerConfig trace.ReaderConfig, o traceOptions) error {
	if readerConfig.Host != trace.HostID() {
		return errors.New("run this command on the gateway's host")
	}
	ring, err := trace.Open(readerConfig.Dir)
	if err != nil {
		return err
	}
	defer ring.Close()
	if err := ring.Start(readerConfig.Selection); err != nil {
		return err
	}
	var saved *trace.Writer
	if o.save != "" {
		if saved, err = trace.Create(o.save, readerConfig.Names); err != nil {
			return err
		}
	}
	fmt.Fprintln(a.err, "tracing the packets that pass through this gateway; press Ctrl-C to stop")
	err = followRing(ctx, ring, a.out, saved, readerConfig.Names, o)
	if saved != nil {
		err = errors.Join(err, saved.Close())
	}
	return err
}

// followRing reads the ring until the trace ends, and then once more. saved may be nil.
func followRing(ctx context.Context, ring *trace.Ring, w io.Writer, saved *trace.Writer, names trace.Names, o traceOptions) (err error) {
	out := bufio.NewWriter(w)
	timeline := trace.NewTimeline(out, names, o.packets)
	start := time.Now()
	for isLast := false; !isLast && err == nil; {
		wait.Sleep(ctx, tracePoll)
		now := time.Now()
		isLast = ctx.Err() != nil || o.duration > 0 && now.Sub(start) >= o.duration
		records := ring.Read()
		for _, r := range records {
			timeline.Add(r)
		}
		timeline.Advance(now)
		if saved != nil {
			err = saved.Write(records)
		}
		err = errors.Join(err, out.Flush(), ring.Renew())
	}
	timeline.Finish()
	return errors.Join(err, out.Flush())
}
