package cluster

import (
	"bytes"

	"sttcp/cluster/link"
	"sttcp/cluster/role"
)

func (e *Election) requestHandover(r role.RequestHandover) {
	request := &link.HandoverRequest{VirtualIp: e.cfg.Name, Term: r.Term}
	e.m.sendTo(r.From, &link.Update{Kind: &link.Update_HandoverRequest{HandoverRequest: request}})
}

// replyToSuccessor pauses the connections and sends them, if this gateway still serves them.
func (e *Election) replyToSuccessor(node string, term uint64) {
	send := func(batch []byte) bool {
		part := &link.HandoverPart{VirtualIp: e.cfg.Name, Term: term, Batch: bytes.Clone(batch)}
		e.m.sendTo(node, &link.Update{Kind: &link.Update_HandoverPart{HandoverPart: part}})
		return true
	}
	if query(e, (*role.Machine).IsServing) {
		e.gateway.HandOver(e.endOfPause(), send)
	}
	send(nil)
}

// followRoute tells the other gateways whether this gateway awaits the route, and prolongs a standby's pause while the active
// gateway does. The packets may still reach this standby. If it forwarded them, the active gateway's state of the connections
// would be out of date, and a server whose route has already moved would seem silent here.
func (e *Election) followRoute() {
	awaits := e.gateway.AwaitsRoute()
	var mustPause bool
	e.update(func(machine *role.Machine) {
		machine.SetAwaitsRoute(awaits)
		mustPause = !machine.IsServing() && machine.PeerAwaitsRoute(now())
	})
	if mustPause {
		e.gateway.Pause(e.endOfPause())
	}
}

// endOfPause returns the end of a pause that begins now, in nanoseconds of CLOCK_BOOTTIME.
func (e *Election) endOfPause() uint64 { return uint64(now().Add(e.m.timing().Lease).UnixNano()) }
