package datapath

import (
	"testing"
	"time"

	"sttcp/proxy/types/conn"
)

// A connection may have finished during a takeover. It must not keep its slot for hours.
func TestKeepAliveAfterTakeover(t *testing.T) {
	x := &commandSchedule{table: &connTable{globals: &planeGlobals{}}}
	for name, tc := range map[string]struct {
		clientFIN, serverFIN uint8
		lastSeenAt           int64 // ms after the takeover
		want                 time.Duration
	}{
		"only the client's FIN is known": {clientFIN: 1, lastSeenAt: 9000, want: closingKeepAlive},
		"only the server's FIN is known": {serverFIN: 1, lastSeenAt: 9000, want: closingKeepAlive},
		"no FIN is known":                {lastSeenAt: 20, want: closingKeepAlive},
		"the client has answered again":  {lastSeenAt: 5020, want: defaultLimits.keepAlive},
	} {
		var e tableEntry
		e.Conn.Takeover = conn.TakeoverRecent
		e.Conn.Client.Closed, e.Conn.Sent.Closed = tc.clientFIN, tc.serverFIN
		e.Conn.Client.CheckedAt = tc.lastSeenAt
		if got := x.idleCommand(0, &e, tc.lastSeenAt); got != (delayedCommand{conn.CommandKeepAlive, tc.want}) {
			t.Errorf("%s: the plan is %+v, want a keep-alive after %v", name, got, tc.want)
		}
	}
}

// The early keep-alives after a takeover must not end the connection of a client that is away for less than the service's time.
func TestAbsentClientAfterTakeover(t *testing.T) {
	x := &commandSchedule{table: &connTable{globals: &planeGlobals{}}}
	for _, clientFIN := range []uint8{0, 1} {
		var e tableEntry
		client := &e.Conn.Client
		e.Conn.Takeover, client.Closed = conn.TakeoverRecent, clientFIN
		for ; int(client.KeepAlives) <= keepAlives; client.KeepAlives++ {
			client.CheckedAt += x.idleCommand(0, &e, client.CheckedAt).wait.Milliseconds()
		}
		least := defaultLimits.keepAlive
		if took := conn.Elapsed(client.CheckedAt, 0); took < least || took > least+10*time.Minute {
			t.Errorf("FIN %d: the client is reset after %v, want a little more than %v", clientFIN, took, least)
		}
	}
}
