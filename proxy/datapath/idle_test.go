package datapath

import (
	"testing"

	"sttcp/proxy/conn"
)

// After a takeover, a half-closed connection may have finished through the former gateway. It must not keep its slot for hours.
func TestHalfClosedIsProbedAfterTakeover(t *testing.T) {
	x := &index{table: &table{globals: &planeGlobals{}}}
	var byClient, byServer planeEntry
	byClient.Conn.Client.Closed = 1
	byServer.Conn.Sent.Closed = 1
	for closer, e := range map[string]*planeEntry{"client": &byClient, "server": &byServer} {
		e.Conn.Takeover = conn.TakeoverRecent
		if got, want := x.idleCommand(0, e, 0), (planned{conn.CommandKeepAlive, closingKeepAlive}); got != want {
			t.Errorf("after the %s's FIN, the plan is %+v, want %+v", closer, got, want)
		}
	}
}
