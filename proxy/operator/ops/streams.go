package ops

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"sttcp/proxy/operator/inventory"
	"sttcp/proxy/servers"
	"sttcp/proxy/types/catalog"
	"sttcp/proxy/types/conn"
)

// This file lets a drain finish although its server has WebSockets or event streams, which cannot move and may never end.
//
// A stream is reset, and not ended cleanly. A truncated response would otherwise look complete, and a WebSocket's close frame would
// require the daemon to read every frame.

// resetPacer spreads the resets of streams evenly over a time, so that their clients do not all reconnect at once. It allows for
// streams that begin or end in the meantime.
type resetPacer struct {
	next time.Time // of the next reset; zero while there are no streams
	end  time.Time
}

// due returns how many of the open streams must be reset now.
func (p *resetPacer) due(now time.Time, open int) (count int) {
	if p.next.IsZero() {
		p.next = now
	}
	for ; count < open && !now.Before(p.next); count++ {
		p.next = p.next.Add(max(p.end.Sub(p.next), 0) / time.Duration(open-count))
	}
	if count == open {
		p.next = time.Time{}
	}
	return count
}

// momentary lists the risks that a stream with two legs loses by itself, so they are no reason to reset it.
var momentary = []inventory.RiskKind{inventory.Disputed, inventory.Unheard}

// listNeeding implements selectNeedsServer. It also returns the streams among the listed connections.
func (o *runningOperation) listNeeding(services []*catalog.Service) (f gatewayStepResult, streams []conn.ID, err error) {
	f.Rest, err = o.inventory(services...).Select(func(c inventory.Connection) string {
		why := o.whyNeedsServer(c)
		if why != "" && c.Joins.MayNeverEnd && !slices.Contains(momentary, o.riskOf(c).Kind) {
			streams = append(streams, c.ID)
		}
		return why
	})
	f.Streams = len(streams)
	return f, streams, err
}

// closeStreams implements stepCloseStreams: it lists the connections that need the server, and resets the streams that are due. The
// last tenth of the timeout is left for the drain to see that they have ended. It skips a service in which another command has made
// the server ready again.
func (o *runningOperation) closeStreams(services []*catalog.Service) (gatewayStepResult, error) {
	f, streams, err := o.listNeeding(only(services, func(s *catalog.Service) bool { return o.server(s).AdminState != servers.Ready }))
	now := time.Now()
	if o.pacer.end.IsZero() {
		o.pacer.end = now.Add(o.deadline.Sub(now) / 10 * 9)
	}
	for _, id := range streams[:o.pacer.due(now, len(streams))] {
		err = cmp.Or(err, o.plane.SendCommand(id, conn.Command{Kind: conn.CommandKill}))
	}
	return gatewayStepResult{Rest: f.Rest}, err
}

// describeStreams returns a Progress.Waiting for a drain that waits only for streams.
func describeStreams(count int) string {
	return fmt.Sprintf("until the WebSockets and event streams end (%d), which may never happen; --close-streams resets them", count)
}
