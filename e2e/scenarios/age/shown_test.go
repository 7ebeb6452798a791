package age

import (
	"fmt"
	"testing"
	"time"

	"sttcp/e2e/harness/rig"
)

// TestAgeIsShown checks the age of a connection in `sttcp connections` and in the connection log. It checks the gateway that has
// opened the connection, and then the gateway that has taken it over.
func TestAgeIsShown(t *testing.T) {
	t.Parallel()
	const days = 500
	w := newAgeWorld(t, []string{"one-leg", "two-legs"}, "g1", "g2")
	w.MustStart(w.config("g1", "g2"))
	w.connectIdle()
	w.connectIdle()
	w.passDays(days)
	early, late := w.clients[:2], w.clients[2:]
	closeAll := func(clients []*client) {
		for _, c := range clients {
			w.wantAge(c, days)
			w.WantOutput(w.Command("connections", true), c.LocalAddr().String(), fmt.Sprintf(" %dh", days*24))
			w.CloseAndCheckLine(c.Conn, fmt.Sprintf(" duration=%dh", days*24))
		}
	}
	closeAll(early)

	// The first takeover uses the records that the standby has aged itself. In the second one, the records carry the age.
	w.clients = late
	restart := w.Cause(rig.PoweredOff, w.Gateway.Host)
	w.FollowTakeover()
	w.allGoOn()
	for _, c := range late {
		w.wantAge(c, days)
	}
	restart()
	moveGateway(rig.Switchover)(w)
	closeAll(late)
}

// wantAge checks the age in a connection's status.
func (w *ageWorld) wantAge(c *client, days int) {
	w.Helper()
	conn, err := w.Connection(c.Conn)
	w.Must(err)
	age := time.Duration(conn.AgeMS) * time.Millisecond
	if age.Truncate(time.Hour) != time.Duration(days)*rig.Day {
		w.Errorf("%s shows the age of %s as %v, want %d days", w.Gateway.Host.Name, c.name, age, days)
	}
}
