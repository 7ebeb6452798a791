package stateful

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// partialWrite is a part of the status when a connection has ended with bytes that only one server has.
const partialWrite = "only one server may have the last bytes"

// upload is longer than the servers' windows.
var upload = bytes.Repeat([]byte("x"), 4<<20)

// newUploadStore starts a stateful service. A connection's first line names the servers that refuse it. The other servers read the
// rest, and respond with its length.
func newUploadStore(t *testing.T) *world.World { return newStoreWith(t, receiveUpload) }

// newStoreWith starts a stateful service whose servers call handle for each connection.
func newStoreWith(t *testing.T, handle func(c net.Conn, host string)) *world.World {
	t.Helper()
	w := world.New(t, lab.Options{})
	for _, host := range []string{"s1", "s2"} {
		w.Must(w.Lab.Host(host).Do(func() error {
			listener, err := net.Listen("tcp4", ":7000")
			if err != nil {
				return err
			}
			w.Cleanup(func() { _ = listener.Close() })
			go func() {
				for c, err := listener.Accept(); err == nil; c, err = listener.Accept() {
					go handle(c, host)
				}
			}()
			return nil
		}))
	}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7000", Extra: world.Stateful}}})
	return w
}

func receiveUpload(c net.Conn, host string) {
	defer c.Close()
	in := bufio.NewReader(c)
	refusing, err := in.ReadBytes('\n')
	if err != nil || bytes.Contains(refusing, []byte(host)) {
		return
	}
	n, _ := io.Copy(io.Discard, in)
	_, _ = fmt.Fprintln(c, n)
}

// sendUpload sends an upload that some servers refuse. It returns nil if the whole upload is confirmed.
func sendUpload(w *world.World, refusing string) error {
	c := w.Dial(lab.VIP4, 7000)
	if _, err := c.Write(append([]byte(refusing+"\n"), upload...)); err != nil {
		return err
	}
	if err := c.CloseWrite(); err != nil {
		return err
	}
	return world.WantLine(c, fmt.Sprint(len(upload)))
}

// TestRefusedInputCostsNoServer lets both servers close with unread input, each after another number of bytes.
func TestRefusedInputCostsNoServer(t *testing.T) {
	t.Parallel()
	w := newUploadStore(t)
	w.Must(sendUpload(w, "none"))
	w.Until("a refusal at different bytes", func() error {
		if err := sendUpload(w, "s1 s2"); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("the refused upload ends with %v", err)
		}
		s := w.Service("svc")
		if !s.Protected && !s.Unverified {
			t.Fatalf("the service is unprotected: %s", s.Unprotected)
		}
		if !world.HasAll(s.Unprotected, []string{partialWrite}) {
			return errors.New("no partial write is known")
		}
		return nil
	})
	w.Must(sendUpload(w, "none"))
	w.WaitStates("s1 up, s2 up")
}

// TestBackupThatResetsAloneIsStale has the same RST of the backup, but the primary goes on.
func TestBackupThatResetsAloneIsStale(t *testing.T) {
	t.Parallel()
	w := newUploadStore(t)
	w.Must(sendUpload(w, "s2"))
	w.WaitStates("s1 up, s2 stale")
}

// jobServers confirm a job only by closing the connection. They handle it when their kernels have all of it.
type jobServers struct {
	greeting  string         // they send it first, but too late for the job's client
	shutsDown bool           // the backup calls shutdown() before close(), like Python's socketserver
	reads     map[string]int // how many bytes each host reads
}

// send starts the servers, and sends each part of a job in a segment of its own.
func (s jobServers) send(t *testing.T, parts ...string) (*world.World, *rig.Conn) {
	t.Helper()
	var awaitsJob atomic.Bool
	isSent, backupHasClosed := make(chan struct{}), make(chan struct{})
	w := newStoreWith(t, func(c net.Conn, host string) {
		defer c.Close()
		if awaitsJob.Load() {
			<-isSent
		}
		_, _ = io.WriteString(c, s.greeting)
		if _, err := c.Read(make([]byte, 1)); err != nil {
			return // one of the gateway's own connections
		}
		<-isSent
		_, _ = io.CopyN(io.Discard, c, int64(s.reads[host]-1))
		if host == "s1" {
			<-backupHasClosed
			return
		}
		if s.shutsDown {
			_ = c.(*net.TCPConn).CloseWrite()
		}
		_ = c.Close()
		close(backupHasClosed)
	})
	time.Sleep(2 * time.Second) // the gateway finds out whether the servers greet
	awaitsJob.Store(true)
	c := w.Dial(lab.VIP4, 7000)
	for _, part := range parts {
		_, err := io.WriteString(c, part)
		w.Must(err)
		w.Until("the acknowledgement of the job", func() error { return wantAcknowledged(c) })
	}
	w.Must(c.CloseWrite())
	close(isSent)
	return w, c
}

// TestBackupThatDiscardsAJob lets the backup close with a job that its kernel has acknowledged, while the primary confirms that job by
// its FIN. The backup must have lost its right to take over by then. Healthy servers can end so by chance, so that needs no copy.
func TestBackupThatDiscardsAJob(t *testing.T) {
	t.Parallel()
	for name, servers := range map[string]jobServers{"close": {}, "greeting and shutdown": {greeting: "ready\n", shutsDown: true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			servers.reads = map[string]int{"s1": len("a job"), "s2": 1}
			w, c := servers.send(t, "a job")
			if rest, err := io.ReadAll(c); err != nil || string(rest) != servers.greeting {
				t.Fatalf("the client gets %q and %v, want %q and the FIN", rest, err, servers.greeting)
			}
			if s := w.Service("svc"); !world.HasAll(s.Unprotected, []string{"s2 is diverged", "may not have read"}) {
				t.Errorf("the job is confirmed, and the status says %q", s.Unprotected)
			}
			w.Must(c.Close())
			time.Sleep(3 * time.Second) // the daemon also judges each connection once more after its end
			w.WaitStates("s1 up, s2 diverged")
			w.Operate("server", "ready", "s2", "--yes")
			w.WaitStates("s1 up, s2 up")
		})
	}
}

// TestSeparateLineEndCostsNoServer lets only the primary read the line end after a job.
func TestSeparateLineEndCostsNoServer(t *testing.T) {
	t.Parallel()
	w, c := jobServers{reads: map[string]int{"s1": len("a job\r\n"), "s2": len("a job")}}.send(t, "a job", "\r\n")
	if _, err := io.ReadAll(c); !errors.Is(err, syscall.ECONNRESET) {
		t.Fatalf("the client gets %v, want a reset, because the backup may lack the job", err)
	}
	w.WaitFinding(status.Unverified, partialWrite)
	w.WaitStates("s1 up, s2 up")
}

// wantAcknowledged returns an error while a connection has bytes that are not acknowledged.
func wantAcknowledged(c *rig.Conn) error {
	left, err := c.Unacknowledged()
	if left > 0 {
		return fmt.Errorf("%d bytes are not acknowledged", left)
	}
	return err
}

// TestResetWhileBackupLacksRequest lets a client give up a write that has reached only the primary. The backup stays in use until a
// response shows the difference, and no client gets that response before the backup is marked.
func TestResetWhileBackupLacksRequest(t *testing.T) {
	t.Parallel()
	w := newStore(t)
	reader, writer := w.DialRedis(), w.DialRedis()
	w.SetKey(writer, "confirmed")
	repair, err := w.Lab.Host("s2").DropArriving(fmt.Sprintf("ip saddr %v ip length > 1000", lab.VIP4))
	w.Must(err)
	w.Must(writer.Send("SET unconfirmed %s", upload[:1100]))
	w.Until("the write at s1", func() error {
		if keys := w.RedisCLI("s1", "KEYS", "*"); !world.HasAll(keys, []string{"unconfirmed"}) {
			return errors.New(keys)
		}
		return nil
	})
	w.Must(errors.Join(writer.SetLinger(0), writer.Close()))
	w.WaitFinding(status.Unverified, partialWrite)
	w.Must(repair())
	w.SetKey(reader, "later")
	w.WaitStates("s1 up, s2 up")

	w.Must(world.AskRedis(reader, string(upload[:1100]), "GET", "unconfirmed"))
	if s := w.Service("svc"); s.Protected || s.Unverified {
		t.Errorf("a client has read a write that s2 lacks, and the status is %+v", s)
	}
}

// TestPrimaryDiesAfterDivergence checks that no client waits for the operator, who alone can make the diverged backup the primary.
func TestPrimaryDiesAfterDivergence(t *testing.T) {
	t.Parallel()
	w := world.New(t, lab.Options{})
	w.Serve(world.TestServer(7000))
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "7000", Extra: world.Stateful}}})
	c := w.Dial(lab.VIP4, 7000)
	w.Must(c.Ask("name", "served by host=s1 today"))
	w.WaitStates("s1 up, s2 diverged")
	w.Cause(rig.Killed, w.Lab.Host("s1"))
	if line, err := c.ReadLine(); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the open connection gets %q and %v, want a reset", line, err)
	}
	if _, err := rig.Dial(w.Ctx, w.Lab.Host(world.ClientHost), netip.AddrPortFrom(lab.VIP4, 7000)); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a new client gets %v, want a refusal", err)
	}
	w.Operate("server", "ready", "s2", "--yes")
	w.WaitStates("s1 stale, s2 up")
	w.Must(w.Dial(lab.VIP4, 7000).Ask("name", "served by host=s2 today"))
}
