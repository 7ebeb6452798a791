package datapath

import (
	"testing"
	"time"

	"sttcp/proxy/types/conn"
)

// A connection may have finished during a takeover. It must not keep its slot for hours.
func TestKeepAliveAfterTakeover(t *testing.T) {
	x := &schedule{table: &table{globals: &planeGlobals{}}}
	for name, tc := range map[string]struct {
		clientFIN, serverFIN uint8
		heardAt              uint32 // ms after the takeover
		want                 time.Duration
	}{
		"only the client's FIN is known": {clientFIN: 1, heardAt: 9000, want: closingKeepAlive},
		"only the server's FIN is known": {serverFIN: 1, heardAt: 9000, want: closingKeepAlive},
		"no FIN is known":                {heardAt: 20, want: closingKeepAlive},
		"the client has answered again":  {heardAt: 5020, want: defaultLimits.keepAlive},
	} {
		var e planeEntry
		e.Conn.Takeover = conn.TakeoverRecent
		e.Conn.Client.Closed, e.Conn.Sent.Closed = tc.clientFIN, tc.serverFIN
		e.Conn.Client.CheckedAt = tc.heardAt
		if got := x.idleCommand(0, &e, tc.heardAt); got != (planned{conn.CommandKeepAlive, tc.want}) {
			t.Errorf("%s: the plan is %+v, want a keep-alive after %v", name, got, tc.want)
		}
	}
}
