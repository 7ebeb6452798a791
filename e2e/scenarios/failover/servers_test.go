package failover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// script is a conversation in which a server misbehaves. The client's lines tell the server what to do, see package
// testsrv. In these lines VICTIM stands for the server that fails, and OTHER for the other one.
type script struct {
	name string
	who  []string // roles of the failing server; each is a test case

	says string // the client's lines
	up   int64  // bytes that the client sends after these lines
	gets func(f *faultCase) io.Reader
	over string // how the servers close the connection: "fin" or "rst"; "": the client closes it

	// fault happens when the client has received `at` bytes, or has sent as many of an upload. With stall, it happens only
	// when no more data flow.
	fault *rig.Fault
	at    int64
	stall bool

	isStuck bool // only the handler hangs, so a primary gets 16 times lag.limit
}

// either runs a fault for the primary and for the backup.
var either = []string{"primary", "backup"}

// closing contains faults in which a server closes the connection or hangs.
var closing = []script{
	{name: "closes early", who: either, says: "@VICTIM cut fin OFFSET" + aStream, gets: fullStream},
	{name: "resets", who: either, says: "@VICTIM cut rst OFFSET" + aStream, gets: fullStream},
	{name: "answers, then hangs", who: either, isStuck: true, says: "@VICTIM cut hang OFFSET" + aStream, gets: fullStream},
	{name: "never answers", who: either, isStuck: true, says: "@VICTIM silent" + aStream, gets: fullStream},
	{name: "reads, never answers", who: either, isStuck: true, says: "@VICTIM silent\nrecv 3000000", up: 3000000, gets: hashed},
	{name: "stops reading", who: either, isStuck: true, says: "@VICTIM end hang\nrecv 20000000", up: 20000000, gets: hashed},
	{name: "both close alike", says: "cut fin 700000" + aStream, gets: beginning(700000), over: "fin"},
	{name: "both reset alike", says: "cut rst 700000" + aStream, gets: beginning(700000), over: "rst"},
	{name: "idle time-outs apart", who: either, says: "@VICTIM idle 500ms\n@OTHER idle 1500ms\nsay hi", gets: word("hi"), over: "fin"},
}

// slowServers contains servers that are slower than the other one but work.
var slowServers = []script{
	{name: "reads slowly", who: either, says: "@VICTIM rate 1500000\nrecv 3000000", up: 3000000, gets: hashed},
	{name: "slower by 1", who: either, says: "@VICTIM rate 1048576" + aStream, gets: fullStream},
	{name: "slower by 10", who: either, says: "@VICTIM rate 400000\nsend 1048576 0.25s 1", gets: fullStream},
	{name: "slower by 1000", who: either, says: "@VICTIM rate 4000\nsend 12000 3ms 1", gets: beginning(12000)},
	{name: "thinks for a second", who: either, says: "@VICTIM wait 1s\nsay hi", gets: word("hi")},
}

// dying contains faults of a whole host.
var dying = []script{
	{name: "killed, queues full, download", who: either, says: "send 60000000 0s 1", gets: beginning(60000000),
		at: 1 << 20, stall: true, fault: &rig.Killed},
	// If nobody reads an upload, the kernels buffer only a small part of it. So the fault must happen early.
	{name: "killed, queues full, upload", who: either, says: "wait 3s\nrecv 30000000", up: 30000000, gets: hashed,
		at: 64 << 10, stall: true, fault: &rig.Killed},
	{name: "stopped, download", who: either, says: "send 2000000 2s 1", gets: beginning(2000000),
		at: 1 << 20, fault: &rig.Paused},
	{name: "stopped, upload", who: either, says: "rate 10000000\nrecv 20000000", up: 20000000, gets: hashed,
		at: 1 << 20, fault: &rig.Paused},
}

// TestServerFaults lets one server close, hang or lag. The client must always get correct data.
func TestServerFaults(t *testing.T) {
	t.Parallel()
	r := labtest.Rand(t)
	runCases(t, slices.Concat(casesOf(r, closing, false), casesOf(r, slowServers, true)))
}

// TestFullQueues kills or stops a server while the kernels have much data on the way.
func TestFullQueues(t *testing.T) {
	t.Parallel()
	for _, f := range casesOf(labtest.Rand(t), dying, false) {
		t.Run(f.title(), func(t *testing.T) {
			t.Parallel()
			runCases(t, []*faultCase{f})
		})
	}
}

// faultCase is a test case: one fault of one server.
type faultCase struct {
	*world.World
	script
	role            string
	port            int
	victim, primary string
	offset          int64 // random
	stalled         time.Duration
	struck          time.Time
	reset           bool // the client got a RST
}

// title returns the name of the service and the test.
func (f *faultCase) title() string {
	return strings.NewReplacer(" ", "-", ",", "").Replace(f.name + " " + f.role)
}

// words replaces VICTIM and OTHER in a text.
func (f *faultCase) words(text string) string {
	return strings.NewReplacer("VICTIM", f.victim, "OTHER", rig.OtherServer(f.victim), "OFFSET", fmt.Sprint(f.offset)).Replace(text)
}

// casesOf returns the test cases for some faults. Without STTCP_FULL it returns a sample.
func casesOf(r *rand.Rand, list []script, sample bool) (out []*faultCase) {
	for _, m := range list {
		who := m.who
		if who == nil {
			who = []string{"both"}
		} else if sample && !labtest.Full() {
			who = who[r.IntN(len(who)):][:1]
		}
		for _, role := range who {
			out = append(out, &faultCase{script: m, role: role, offset: r.Int64N(responseSize)})
		}
	}
	return out
}

// responseSize is the usual length of a response in bytes. Sending it takes a second.
const responseSize = 1 << 20

// aStream is the line that requests such a response.
var aStream = fmt.Sprintf("\nsend %d 1s 1", responseSize)

// fullStream and beginning are the expected data.
func fullStream(*faultCase) io.Reader { return content.Content{Seed: 1, Size: responseSize}.Reader() }

func beginning(n int64) func(*faultCase) io.Reader {
	return func(*faultCase) io.Reader { return content.Content{Seed: 1, Size: n}.Reader() }
}

func word(s string) func(*faultCase) io.Reader {
	return func(*faultCase) io.Reader { return strings.NewReader(s + "\n") }
}

// uploaded returns the data that clients send, and hashed the server's response.
func uploaded(n int64) content.Content { return content.Content{Seed: 9, Size: n} }

func hashed(f *faultCase) io.Reader { return strings.NewReader(uploaded(f.up).SHA256() + "\n") }

const (
	sharedPort  = 9000 // port of the servers that all cases share
	firstPort   = 10000
	casesAtOnce = 6
)

// runCases runs all cases on one gateway. Each case has its own service.
func runCases(t *testing.T, list []*faultCase) {
	t.Helper()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(sharedPort))
	var services []rig.Service
	for i, f := range list {
		f.World, f.port = w, firstPort+i
		at := []string{fmt.Sprintf("s1:%d", sharedPort), fmt.Sprintf("s2:%d", sharedPort)}
		keys := "health: {interval: 500ms}"
		if f.isStuck && f.role == "primary" {
			keys += "\nlag: {limit: 500ms}"
		}
		services = append(services, rig.Service{Name: f.title(), Ports: fmt.Sprint(f.port), Servers: at, Extra: keys})
	}
	w.MustStart(rig.Config{Services: services})
	results := runAll(w.Ctx, list)
	for i, f := range list {
		t.Run(f.title(), func(t *testing.T) {
			if err := results[i]; err != nil {
				t.Errorf("offset %d: %v", f.offset, err)
			}
			t.Logf("victim %s; the longest time without progress %v", f.victim, f.stalled.Round(time.Millisecond))
		})
	}
	w.WaitNoConnections()
	w.CheckNoErrors()
}

// runAll runs some cases at a time, and returns the error of each.
func runAll(ctx context.Context, list []*faultCase) []error {
	var wg sync.WaitGroup
	results := make([]error, len(list))
	turn := make(chan struct{}, casesAtOnce)
	for i, f := range list {
		wg.Go(func() {
			turn <- struct{}{}
			defer func() { <-turn }()
			ctx, cancel := context.WithTimeout(ctx, world.Patience/2)
			defer cancel()
			results[i] = f.run(ctx)
		})
	}
	wg.Wait()
	return results
}

// run runs the case. It may be called from any goroutine.
func (f *faultCase) run(ctx context.Context) error {
	c, err := rig.Dial(ctx, f.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, uint16(f.port)))
	if err != nil {
		return err
	}
	defer c.Close()
	end, _ := ctx.Deadline()
	if err := c.SetDeadline(end); err != nil {
		return err
	}
	if err := c.Ask("say hello", "hello"); err != nil {
		return err
	}
	if f.primary, err = f.Gateway.Primary(ctx, f.title()); err != nil {
		return err
	}
	f.victim = f.primary
	if f.role == "backup" {
		f.victim = rig.OtherServer(f.primary)
	}
	if err = f.converse(ctx, c); err != nil {
		err = fmt.Errorf("%w; the gateway: %s", err, f.said())
	}
	return err
}

// converse is the client's side of a case.
func (f *faultCase) converse(ctx context.Context, c *rig.Conn) error {
	if err := c.Send("%s", f.words(strings.TrimSpace(f.says))); err != nil {
		return err
	}
	up, down, sent := rig.NewProgress(), rig.NewProgress(), make(chan error, 1)
	go func() { sent <- f.sendUp(ctx, c, up) }()
	err := f.receive(ctx, c, down)
	f.stalled = down.Stall(time.Time{})
	if f.up > 0 {
		f.stalled = up.Stall(time.Time{})
	}
	if err != nil {
		c.Close() // ends sendUp
		return errors.Join(err, <-sent)
	}
	if err := <-sent; err != nil {
		return err
	}
	return f.leave(c)
}

// sendUp sends the client's upload.
func (f *faultCase) sendUp(ctx context.Context, c *rig.Conn, pr *rig.Progress) error {
	in := uploaded(f.up).Reader()
	hit := make(chan error, 1)
	for done := int64(0); done < f.up; {
		if f.fault != nil && f.struck.IsZero() && done >= f.at {
			f.struck = time.Now()
			go func() { hit <- f.hit(ctx) }() // the client continues to send
		}
		n, err := io.CopyN(c, in, min(32<<10, f.up-done))
		pr.Add(n)
		if done += n; err != nil {
			return fmt.Errorf("upload: after %d bytes: %w", done, err)
		}
	}
	if f.fault == nil || f.up == 0 {
		return nil
	}
	return <-hit
}

// receive checks the received data. The connection may be reset before the end.
func (f *faultCase) receive(ctx context.Context, c *rig.Conn, pr *rig.Progress) error {
	want := f.gets(f)
	buf, exp := make([]byte, 16<<10), make([]byte, 16<<10)
	for at := int64(0); ; {
		if f.fault != nil && f.up == 0 && f.struck.IsZero() && at >= f.at {
			f.struck = time.Now()
			if err := f.hit(ctx); err != nil {
				return err
			}
		}
		limit := int64(len(exp))
		if f.fault != nil && f.up == 0 && at < f.at {
			limit = min(limit, f.at-at)
		}
		k, _ := io.ReadFull(want, exp[:limit]) // fails only at the end
		if k == 0 {
			return nil
		}
		n, err := io.ReadFull(c.Reader, buf[:k])
		if !bytes.Equal(buf[:n], exp[:n]) {
			return fmt.Errorf("the client was sent a wrong byte between %d and %d", at, at+int64(n))
		}
		at += int64(n)
		pr.Add(int64(n))
		if err != nil && f.over == "rst" && errors.Is(err, syscall.ECONNRESET) {
			f.reset = true // the next read does not return this error again
			return nil
		}
		if err != nil {
			return fmt.Errorf("after %d bytes: %w", at, err)
		}
	}
}

// hit makes the fault happen.
func (f *faultCase) hit(ctx context.Context) error {
	if f.stall {
		if err := f.untilFull(ctx); err != nil {
			return err
		}
	}
	_, err := f.fault.Begin(ctx, &f.Scene, f.Lab.Host(f.victim))
	return err
}

// untilFull waits until the gateway forwards no more data.
func (f *faultCase) untilFull(ctx context.Context) error {
	var last uint64
	since := time.Now()
	return lab.Until(ctx, "full queues", func() error {
		s, err := f.status(ctx)
		if err != nil {
			return err
		}
		if now := s.BytesIn + s.BytesOut; now != last {
			last, since = now, time.Now()
		}
		if quiet := time.Since(since); quiet < 250*time.Millisecond {
			return fmt.Errorf("quiet for %v", quiet)
		}
		return nil
	})
}

// leave closes the connection, or checks how the servers close it.
func (f *faultCase) leave(c *rig.Conn) error {
	switch f.over {
	case "":
		return c.HangUp()
	case "fin":
		if b, err := c.Reader.ReadByte(); !errors.Is(err, io.EOF) {
			return fmt.Errorf("instead of a FIN the client got %q, %w", b, err)
		}
		return c.Close()
	}
	if b, err := c.Reader.ReadByte(); !f.reset && !errors.Is(err, syscall.ECONNRESET) {
		return fmt.Errorf("instead of a reset the client got %q, %w", b, err)
	}
	return nil
}

// status returns the status of the case's service.
func (f *faultCase) status(ctx context.Context) (status.Service, error) {
	st, err := f.Gateway.Admin.Status(ctx)
	for _, s := range st.Services {
		if err == nil && s.Name == f.title() {
			return s, nil
		}
	}
	return status.Service{}, errors.Join(err, errors.New("the service is not there"))
}

// said returns the gateway's log lines about the service.
func (f *faultCase) said() string {
	var b strings.Builder
	for line := range strings.Lines(f.Gateway.Log()) {
		if strings.Contains(line, "service="+f.title()) || strings.Contains(line, "did not run") {
			b.WriteString(line)
		}
	}
	return b.String()
}
