package datapath

import (
	"sync/atomic"
	"time"

	"sttcp/proxy/dataplane/datapath/bpffs"
	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/streams/order"
	"sttcp/proxy/types/conn"
)

// This file is the daemon's half of `serialize: true`, which makes both servers of a service execute the requests of all clients
// in the same order, so that their copies of the data stay equal. TCP orders requests only within a connection, so the gateway
// lets only one connection of the service send at a time (proxy/streams/order; the data plane's half is order.h).
//
//   - The token is the permission to send. Each service has one, in memory shared with the data plane.
//   - The holder is the connection that has the token. The type serializeLockOwner is the word that identifies it.
//   - A time slice is the period for which one connection holds the token.
//   - An early, or deferred, segment is client data that arrived during another connection's time slice. The data plane diverts
//     it to the daemon (conn.EventEarly), where it waits in the service's queue.
//
// After each batch of events, serve asks each order.Queue whether the holder's time slice is over, which is normally the case
// once the servers have answered. If so, grant gives the token to a waiting connection and reinjects that connection's segments.

const (
	// earlyMap is the stash in which a daemon leaves the packets that wait for their time slices.
	earlyMap = "early"
	// holderSlotBits is the size of the lowest field of a serializeLockOwner.
	holderSlotBits = int(planeConstantC_HOLDER_SLOT_BITS)
)

// serializeLockOwner identifies a token's holder. From the lowest bits up, it packs the holder's slot in the connection table,
// the state of its time slice, and the sequence number at which its request ends, so that one compare-and-swap covers all three.
// See make_holder in order.h.
type serializeLockOwner uint64

func grantedHolder(slot, requestEnd uint32) serializeLockOwner {
	return serializeLockOwner(requestEnd)<<32 | serializeLockOwner(conn.TokenGranted)<<holderSlotBits | serializeLockOwner(slot)
}

func (o serializeLockOwner) slot() uint32 { return uint32(o) & (1<<holderSlotBits - 1) }
func (o serializeLockOwner) state() conn.TokenState {
	return conn.TokenState(uint32(o) >> holderSlotBits)
}
func (o serializeLockOwner) requestEnd() uint32 { return uint32(o >> 32) }

// activityFunc is EventHandler.Activity.
type activityFunc func(id conn.ID, requestEnd uint32) session.ServerActivity

// serializeQueues connects the queues of services with `serialize: true` to the data plane (order.h). Callers hold the lock of the
// EventReader.
type serializeQueues struct {
	table    *connTable
	services *ServiceTable
	pins     bpffs.Dir
	commands *CommandSender

	byService map[uint16]*order.Queue
	now       time.Duration // see beginBatch
	wait      time.Duration // from the last call of serve until the next call is due; 0: no packet waits
}

func (all *serializeQueues) of(service uint16) *order.Queue {
	if all.byService[service] == nil {
		all.byService[service] = &order.Queue{}
		all.beginBatch()
	}
	return all.byService[service]
}

// add queues a segment that arrived during another connection's time slice (conn.EventEarly).
func (all *serializeQueues) add(service uint16, early conn.DeferredSegment) {
	client, _ := all.table.entries[early.ID.Slot].RealClientAddrs()
	q := all.of(service)
	q.Add(order.Packet{DeferredSegment: early, Client: client.Addr(), Since: all.now})
}

// beginBatch reads the clock for the next call of serve. Call it before reading the events. Timeouts are judged by this time,
// so a delay in the daemon cannot time out a time slice whose progress is still unread in the ring buffer.
func (all *serializeQueues) beginBatch() {
	if len(all.byService) > 0 { // reading the clock takes a system call
		all.now = exactClock()
	}
}

// serve passes on the token of each service whose current time slice is over, and records when to call serve again.
func (all *serializeQueues) serve(activity activityFunc) {
	all.wait = 0
	for service, q := range all.byService {
		if wait := all.serveQueue(service, q, activity); all.wait == 0 || wait > 0 && wait < all.wait {
			all.wait = wait
		}
	}
}

// serveQueue carries out a queue's decisions until it must wait. It returns that waiting time, or 0 if the queue is empty.
func (all *serializeQueues) serveQueue(service uint16, q *order.Queue, activity activityFunc) time.Duration {
	token, timeouts := all.table.token(service), all.services.get(service).Serialize
	for !q.IsEmpty() {
		atomic.StoreUint32(&token.HasQueue, 1) // first, so that each later change of the time slice wakes the daemon
		current := serializeLockOwner(atomic.LoadUint64(&token.Holder))
		holder := all.holder(token, current, activity)
		switch d := q.Step(all.now, holder, timeouts); d.Action {
		case order.Wait:
			return d.Until - all.now
		case order.Probe:
			all.probe(holder.ID)
		default:
			all.grant(token, current, q, d)
		}
	}
	atomic.StoreUint32(&token.HasQueue, 0)
	return 0
}

// holder describes the connection that holds the token. It returns the zero value if there is no such connection any more.
func (all *serializeQueues) holder(token *planeToken, current serializeLockOwner, activity activityFunc) order.TokenHolder {
	if token.Timeout == 0 || int(current.slot()) >= len(all.table.entries) {
		return order.TokenHolder{} // a reload disabled serialize or shrank the table
	}
	e := &all.table.entries[current.slot()]
	if !e.IsLive() {
		return order.TokenHolder{}
	}
	holder := order.TokenHolder{
		ID: conn.ID{Slot: current.slot(), Generation: e.Generation}, State: current.state(),
		ActiveAt: time.Duration(atomic.LoadUint64(&token.ActiveAt)),
	}
	if e.Conn.Client.Closed == 0 { // no parser can predict what a server does at a FIN
		holder.Activity = activity(holder.ID, current.requestEnd())
	}
	return holder
}

// grant passes the token on and reinjects the new holder's queued packets. It gives up if the data plane has changed the time slice since
// the decision.
func (all *serializeQueues) grant(token *planeToken, current serializeLockOwner, q *order.Queue, d order.Decision) {
	now := exactClock()
	atomic.StoreUint64(&token.ActiveAt, uint64(now))
	if !atomic.CompareAndSwapUint64(&token.Holder, uint64(current), uint64(grantedHolder(d.To.Slot, q.RequestEnd(d.To)))) {
		return
	}
	if d.Action == order.Preempt {
		atomic.AddUint64(&token.Timeouts, 1)
	}
	packets := q.Take(d)
	atomic.AddUint64(&token.Waits, 1)
	atomic.AddUint64(&token.Waited, uint64(now-packets[0].Since))
	for _, p := range packets {
		_ = all.commands.inject(p.ID, p.Origin, conn.Client, relay.Segment{Segment: p.Segment, TCPHeader: p.Header}) // like packet loss
	}
}

// probe makes a connection's servers send their delayed ACKs now. Its keep-alive contains one old byte (RFC 1122, 4.2.3.6),
// because Linux answers only two empty keep-alives a second.
func (all *serializeQueues) probe(id conn.ID) {
	e := all.table.entries[id.Slot].read()
	if e.Progress().IsSeqUnknown {
		return // the takeover sends probes of its own
	}
	keepAlive := conn.Segment{Seq: e.Conn.Sent.Ack - 1, Data: []byte{0}}
	_ = all.commands.inject(id, conn.OriginReturned, conn.Client, relay.Segment{Segment: keepAlive}) // the acknowledgements come later anyway
}

// leave empties the queues and stashes their packets for the next daemon.
func (all *serializeQueues) leave() error {
	packets := map[uint16][]order.Packet{}
	for service, q := range all.byService {
		if !q.IsEmpty() {
			packets[service] = q.Packets()
		}
	}
	clear(all.byService)
	return bpffs.StashQueues(all.pins, earlyMap, packets)
}

// inherit takes over the packets that the previous daemon stashed. After a crash there are no packets, but HasQueue may still be set. Such
// a service gets an empty queue, so that serve clears the flag.
func (all *serializeQueues) inherit() error {
	for service := range maxID + 1 {
		if atomic.LoadUint32(&all.table.token(service).HasQueue) != 0 {
			all.of(service)
		}
	}
	return bpffs.UnstashQueues(all.pins, earlyMap, func(service uint16, p order.Packet) {
		if int(p.ID.Slot) < len(all.table.entries) {
			all.of(service).Add(p)
		}
	})
}

// tokenCounts returns the counters of a service's token.
func (token *planeToken) tokenCounts() order.Counts {
	return order.Counts{
		Waits:       atomic.LoadUint64(&token.Waits),
		WaitSeconds: time.Duration(atomic.LoadUint64(&token.Waited)).Seconds(),
		Timeouts:    atomic.LoadUint64(&token.Timeouts),
	}
}

// resetTokenCounts sets the counters of a service's token to 0.
func (token *planeToken) resetTokenCounts() {
	for _, counter := range []*uint64{&token.Waits, &token.Waited, &token.Timeouts} {
		atomic.StoreUint64(counter, 0)
	}
}
