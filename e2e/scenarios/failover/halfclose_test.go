package failover

import (
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
)

// TestPrimaryClosesAlone lets only the primary close an idle connection, while both ports stay open. The backup continues the session,
// however long the client is silent. Like many devices, that backup ends its session when it gets a further connection.
func TestPrimaryClosesAlone(t *testing.T) {
	t.Parallel()
	const lagLimit = time.Second
	w := world.New(t, lab.Options{})
	sessions := map[string]chan net.Conn{"s1": serveOneAtATime(w, "s1"), "s2": serveOneAtATime(w, "s2")}
	w.MustStart(rig.Config{Services: []rig.Service{{Name: "svc", Ports: "9000", Extra: fmt.Sprintf("legs: 2\nlag: {limit: %v}", lagLimit)}}})
	c := w.Dial(lab.VIP4, sharedPort)
	w.Must(c.Ask("hello", "hello"))
	time.Sleep(lagLimit) // a FIN right after a response would end that response
	w.Must((<-sessions[w.PrimaryHost().Name]).Close())
	time.Sleep(4 * lagLimit)
	w.Must(c.Ask("again", "again"))
}

// serveOneAtATime starts an echo server whose newest connection replaces the former one. The channel has the first connection.
func serveOneAtATime(w *world.World, host string) chan net.Conn {
	var listener net.Listener
	w.Must(w.Lab.Host(host).Do(func() (err error) {
		listener, err = net.Listen("tcp4", fmt.Sprint(":", sharedPort))
		return err
	}))
	w.Cleanup(func() { _ = listener.Close() })
	first := make(chan net.Conn, 1)
	go func() {
		var session net.Conn
		for c, err := listener.Accept(); err == nil; c, err = listener.Accept() {
			if session == nil {
				first <- c
			} else {
				_ = session.Close()
			}
			session = c
			go func() { _, _ = io.Copy(c, c) }()
		}
	}()
	return first
}
