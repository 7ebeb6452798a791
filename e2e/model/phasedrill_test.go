//go:build cgo

package model

import (
	"testing"

	"sttcp/proxy/conn"
)

// rareDrills reach the transitions and flags that phase schedules reach seldom or never. TestPhases runs them.
var rareDrills = map[string]func(t *testing.T, seen *coverage){
	"a detached client closes without a daemon": closeDetachedWithoutDaemon,
	"the last ACK comes during a splice": func(t *testing.T, seen *coverage) {
		d := newDrill(t, false)
		d.seen, d.step.policy.has_peers = seen, 1
		d.answer(leg0, 0, 100, flagFIN)
		d.answer(leg1, 0, 100, flagFIN)
		d.receive(clientEnd, segment{seq: drillFirst + d.asked, ack: drillFirst + 101, flags: flagACK | flagFIN, window: openWindow})
		d.command(commandKeepAlive, 0) // the splice must wait for the client's reply
		d.answer(leg0, 101, 101, flagRST)
		d.wantPhase(conn.PhaseSplicing)
		d.asked++
		d.answer(leg1, 101, 101, 0)
		d.wantPhase(conn.PhaseFinished)
	},
	"an announced close does not park": func(t *testing.T, seen *coverage) {
		d := newHTTPDrill(t)
		d.seen = seen
		d.request(10)
		d.asked += 10
		head := []byte("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5000\r\n\r\n")
		s := segment{seq: d.ends()[1], ack: d.ends()[0], length: uint32(len(head)), flags: flagACK, window: openWindow}
		d.receivePayload(leg0, s, head)
		d.answer(leg0, drillResponse+s.length, drillResponse+s.length+5000, flagFIN)
		d.wantPhase(conn.PhaseServing)
	},
}

func (d *drill) wantPhase(want conn.Phase) {
	d.t.Helper()
	if got := phaseOf(&d.conn); got != want {
		d.t.Fatalf("the connection is %v, want %v", got, want)
	}
}
