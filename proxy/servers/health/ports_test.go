package health

import (
	"net"
	"sync/atomic"
	"testing"

	"sttcp/proxy/types/conn"
)

// A check that runs during Close answers before Close returns, or never.
func TestNoResultAfterClose(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	var checks PortChecks
	var isClosed atomic.Bool
	checks.Request(Path{To: listener.Addr().(*net.TCPAddr).AddrPort()}, func(conn.PortState) {
		if isClosed.Load() {
			t.Error("a result came after Close")
		}
	})
	checks.Close()
	isClosed.Store(true)
	checks.running.Wait()
}
