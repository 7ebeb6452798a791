package world

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"sttcp/e2e/harness/rig"
)

// CloseAndCheckLine closes a connection, and checks that its line in the gateway's log has all parts. It returns the line's stall.
func (w *World) CloseAndCheckLine(c *rig.Conn, parts ...string) time.Duration {
	w.Helper()
	own := []string{"connection ended", "client=" + c.LocalAddr().String() + " "}
	w.Must(c.Close())
	w.Until("the connection's line", func() error { return w.Logged(own...) })
	var line string
	for line = range strings.Lines(w.Gateway.Log()) {
		if HasAll(line, own) {
			break
		}
	}
	w.Logf("%s", line)
	if !HasAll(line, parts) {
		w.Errorf("the line lacks one of %q", parts)
	}
	_, rest, _ := strings.Cut(line, " stall=")
	stall, err := time.ParseDuration(strings.Fields(rest)[0])
	w.Must(err)
	return stall
}

// SourceAt returns a server's name with the source address and port of its only leg, as the server's kernel shows them. It
// waits until no health check is connected.
func (w *World) SourceAt(host string) string {
	w.Helper()
	var peer string
	w.Until("a single socket at "+host, func() error {
		out, err := w.Lab.Host(host).Run(w.Ctx, "ss", "-Htn", "state", "established")
		fields := strings.Fields(out) // two queues, the local address and the peer
		if err != nil || len(fields) != 4 {
			return errors.Join(err, fmt.Errorf("the sockets are %q", out))
		}
		peer = fields[3]
		return nil
	})
	at := netip.MustParseAddrPort(peer)
	return host + "/" + netip.AddrPortFrom(at.Addr().Unmap(), at.Port()).String()
}
