package resume

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/webapp"
	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/operator/status"
)

// oneServer is the key with which all connections of the client go to the same server.
const oneServer = "balance: source"

// another returns a fixture for a further connection.
func (f *fixture) another() *fixture { return &fixture{World: f.World, conn: f.Dial(lab.VIP4, 80)} }

// openStream opens a WebSocket or an event stream that stays silent.
func (f *fixture) openStream(path string) *rig.Conn {
	f.Helper()
	c := f.Dial(lab.VIP4, 80)
	_, err := c.Get(path)
	f.Must(err)
	f.AwaitStatusOf(c, "a stream", func(c status.Connection) bool { return c.Risk == inventory.NeedsTwoLegs })
	return c
}

// awaitReset returns nil when a stream ends with a RST.
func awaitReset(c *rig.Conn) error {
	if _, err := io.Copy(io.Discard, c.Reader); !errors.Is(err, unix.ECONNRESET) {
		return fmt.Errorf("the stream ends with the error %v, want a reset", err) //nolint:errorlint // err may be nil
	}
	return nil
}

// TestDrainClosesStreams drains a server with streams, and with the events that answer a POST, which must run to their end.
func TestDrainClosesStreams(t *testing.T) {
	t.Parallel()
	const timeout = 4 * time.Second
	v := newFixture(t, oneServer)
	streams := []*rig.Conn{v.openStream("/socket"), v.openStream("/file?size=1&framing=events&stall=0"), v.openStream("/socket")}
	server := v.AwaitStatusOf(streams[0], "its server", func(status.Connection) bool { return true }).Primary
	out, err := v.Gateway.Command(v.Ctx, "server", "drain", server, "--timeout", "300ms")
	if err == nil || !strings.Contains(out, "waiting until the WebSockets and event streams end (3)") || strings.Count(out, "--close-streams") != 2 {
		t.Errorf("the drain without the flag prints %s (%v)", out, err)
	}
	v.Operate("server", "ready", server)
	chat := &fileRequest{method: http.MethodPost, query: "framing=events&stall=1048576"}
	v.download(chat)
	v.AwaitStatusOf(v.conn, "no advice", func(c status.Connection) bool { return c.Risk == inventory.Obstacle })
	if out, _ := v.Gateway.Command(v.Ctx, "status"); !strings.Contains(out, "would partially survive") || !strings.Contains(out, " 4 WebSockets or event streams") {
		t.Errorf("the status is %s", out)
	}

	drained, resets := make(chan error), make(chan time.Time)
	go func() {
		_, err := v.Gateway.Command(v.Ctx, "server", "drain", server, "--close-streams", "--timeout", timeout.String())
		drained <- err
	}()
	for _, c := range streams {
		go func() {
			if err := awaitReset(c); err != nil {
				t.Error(err)
			}
			resets <- time.Now()
		}()
	}
	times := []time.Time{<-resets, <-resets, <-resets}
	if spread := slices.MaxFunc(times, time.Time.Compare).Sub(slices.MinFunc(times, time.Time.Compare)); spread < timeout/4 {
		t.Errorf("all streams were reset within %v", spread)
	}
	v.Must(webapp.Release(v.Lab.Dir))
	v.checkResult(chat, theFile)
	<-drained // it may have timed out while the chat ended
	v.Operate("server", "drain", server)
}

// TestReadyStopsClosingStreams makes the server ready again while a drain is resetting its streams.
func TestReadyStopsClosingStreams(t *testing.T) {
	t.Parallel()
	v := newFixture(t, oneServer)
	first := v.openStream("/socket")
	v.openStream("/socket")
	server := v.AwaitStatusOf(first, "its server", func(status.Connection) bool { return true }).Primary
	drained := make(chan error)
	go func() {
		_, err := v.Gateway.Command(v.Ctx, "server", "drain", server, "--close-streams", "--timeout", "1m")
		drained <- err
	}()
	hasOneStream := func() error {
		if svc := v.Service("svc"); svc.Connections != 2 { // the other one is the fixture's
			return fmt.Errorf("the service is %+v", svc)
		}
		return nil
	}
	v.Until("the first reset", hasOneStream)
	v.Operate("server", "ready", server)
	if err := <-drained; err == nil || !strings.Contains(err.Error(), "ready again") {
		t.Errorf("the drain ends with the error %v", err)
	}
	v.Must(hasOneStream())
}

// TestDeadMachineEndsWebSocket checks that the client does not wait for ever at a server that sends nothing (H10).
func TestDeadMachineEndsWebSocket(t *testing.T) {
	t.Parallel()
	v := newFixture(t, impatient)
	socket := v.openStream("/socket")
	v.cutOff(v.AwaitStatusOf(socket, "its server", func(status.Connection) bool { return true }).Primary)
	v.Must(awaitReset(socket))
}

// TestShutdownSessionsResumesFirst checks that on_marked_down resets only the connections that no other server continues.
func TestShutdownSessionsResumesFirst(t *testing.T) {
	t.Parallel()
	v := newFixture(t, oneServer+"\non_marked_down: shutdown_sessions")
	writer, idle := v.another(), v.another()
	read, write := &fileRequest{query: "stall=1048576"}, &fileRequest{method: http.MethodPost, query: "stall=1048576"}
	small := &fileRequest{size: 600}
	idle.send(small)
	idle.checkResult(small, theFile)
	socket := v.openStream("/socket")
	writer.download(write)
	v.cutOff(v.download(read))
	v.checkResult(read, theFile)
	writer.checkResult(write, reset)
	v.Must(awaitReset(socket))
	small = &fileRequest{size: 601}
	idle.send(small)
	idle.checkResult(small, theFile)
}
