package failover

import (
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
)

// stallFor returns how long an end does not read. With net.ipv4.tcp_retries2=5 the sender's kernel closes the
// connection after 12.6 s, unless it gets a window of 0: then it continues with window probes.
func stallFor() time.Duration {
	return labtest.Size(25*time.Second, 90*time.Second, 20*time.Minute)
}

// stalled is a way in which a connection can stand still.
type stalled struct {
	name string
	act  func(c *rig.Conn, long time.Duration) error
}

// shortLag returns a lag limit that ends long before the stall. Two servers that stop reading have buffered different
// amounts, so one of them delays the client first. Nevertheless, none may become stale.
func shortLag() string { return fmt.Sprintf("\nlag: {limit: %v}", stallFor()/12) }

var stalledWays = []stalled{
	{"client-stops-reading", stallDownload},
	{"servers-stop-reading", stallUpload},
	{"nobody-reads", stallBoth},
}

// TestLongStalls checks that a connection survives when one end, or both, do not read for a long time, even
// if the gateway crashes and restarts during that time.
func TestLongStalls(t *testing.T) {
	t.Parallel()
	var subtests sync.WaitGroup // they mostly sleep, so together they take the place of one parallel test
	for _, way := range stalledWays {
		subtests.Go(func() {
			t.Run(way.name, func(t *testing.T) { stall(t, way) })
		})
	}
	subtests.Wait()
}

func stall(t *testing.T, way stalled) {
	w := world.New(t, lab.Options{})
	w.T = labtest.Limit(t, stallFor()+2*world.Patience)
	for _, host := range []string{world.ClientHost, "s1", "s2"} {
		w.Must(w.Lab.Host(host).Sysctl("net.ipv4.tcp_retries2=5"))
	}
	w.Serve(world.TestServer(9000))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "9000", Extra: world.Stateful + shortLag()}}})
	c := w.Dial(lab.VIP4, 9000)
	w.Must(c.SetDeadline(time.Now().Add(stallFor() + world.Patience/2)))
	done := make(chan error, 1)
	go func() { done <- way.act(c, stallFor()) }()
	select {
	case err := <-done:
		t.Fatalf("it has ended before the kill: %v; the gateway: %s", err, w.Gateway.Log())
	case <-time.After(stallFor() / 2): // the connection must survive this time
	}
	w.Must(w.Gateway.Crash())
	w.Must(w.Gateway.Restart())
	if err := <-done; err != nil {
		t.Fatalf("%v; the gateway: %s", err, w.Gateway.Log())
	}
	w.Must(c.HangUp())
	w.WaitStates("s1 up, s2 up")
	w.WaitNoConnections()
	w.StopGateway()
}

// stallDownload reads a quarter of the data, pauses, and reads the rest.
func stallDownload(c *rig.Conn, long time.Duration) error {
	what := content.Content{Seed: 1, Size: 48 << 20}
	if err := c.Send("send %d 0s %d", what.Size, what.Seed); err != nil {
		return err
	}
	check := what.Checker()
	if _, err := io.CopyN(check, c.Reader, what.Size/4); err != nil {
		return fmt.Errorf("before the stall: %w", err)
	}
	time.Sleep(long)
	if n, err := io.CopyN(check, c.Reader, what.Size-what.Size/4); err != nil {
		return fmt.Errorf("after %v of silence and %d bytes more: %w", long, n, err)
	}
	return nil
}

// stallUpload sends data that the servers do not read for a long time.
func stallUpload(c *rig.Conn, long time.Duration) error {
	what := content.Content{Seed: 1, Size: 48 << 20}
	in := what.Reader()
	for i, says := range []string{"recv %d", fmt.Sprintf("wait %v\nrecv %%d", long)} {
		n := what.Size / 4 * int64(1+2*i)
		if err := c.Send(says, n); err != nil {
			return err
		}
		if done, err := io.CopyN(c, in, n); err != nil {
			return fmt.Errorf("part %d, after %d bytes: %w", i, done, err)
		}
	}
	return wantHashes(c, what, what.Size/4)
}

// wantHashes checks the hashes of the two parts of a stream.
func wantHashes(c *rig.Conn, what content.Content, first int64) error {
	in := what.Reader()
	for _, n := range []int64{first, what.Size - first} {
		want := content.Hash(func(w io.Writer) { _, _ = io.CopyN(w, in, n) }) // cannot fail
		if err := world.WantLine(c, want); err != nil {
			return err
		}
	}
	return nil
}

// stallBoth sends data that the server returns, without reading them for a long time.
func stallBoth(c *rig.Conn, long time.Duration) error {
	what := content.Content{Seed: 1, Size: 48 << 20}
	sent := make(chan error, 1)
	if err := c.Send("echo"); err != nil {
		return err
	}
	go func() {
		_, err := io.Copy(c, what.Reader())
		sent <- err
	}()
	time.Sleep(long)
	select {
	case err := <-sent:
		return fmt.Errorf("everything was sent (%w) and nothing read: somebody keeps it", err)
	default:
	}
	if err := what.Check(c.Reader); err != nil {
		return fmt.Errorf("after %v of silence: %w", long, err)
	}
	return <-sent
}
