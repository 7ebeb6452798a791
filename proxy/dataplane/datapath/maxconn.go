package datapath

import (
	"encoding/binary"
	"sync/atomic"
	"time"

	"sttcp/proxy/dataplane/datapath/bpffs"
	"sttcp/proxy/dataplane/datapath/relay"
	"sttcp/proxy/servers/balance"
	"sttcp/proxy/servers/queue"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/clock"
)

const (
	// queueEvery is the interval at which the daemon polls the queues. No event announces a timeout, or the room that a
	// recovered server adds.
	queueEvery = 10 * time.Millisecond
	// waitersMap is the stash in which a daemon leaves its queues to the next one.
	waitersMap = "waiters"
)

// maxconnQueues connects the maxconn queues of all services to the data plane (queue.h). Callers hold the lock of the EventReader.
type maxconnQueues struct {
	table    *connTable
	services *ServiceTable
	vethPair *relay.VethPair
	pins     bpffs.Dir

	byService map[uint16]*queue.Queue              // only for services that currently need a queue
	lengths   [maxID + 1]atomic.Int32              // by service; they need no lock
	oldest    [maxID + 1]atomic.Pointer[time.Time] // the same; see EventReader.QueuedSince
}

func (all *maxconnQueues) of(service uint16) *queue.Queue {
	if all.byService[service] == nil {
		all.byService[service] = &queue.Queue{}
	}
	return all.byService[service]
}

func clientOf(tuple conn.RawTuple) queue.ClientTuple {
	from, to := tuple.AddrPorts()
	return queue.ClientTuple{From: from, To: to}
}

// add handles EventWaiter. The data plane has checked the lengths in the packet's headers.
func (all *maxconnQueues) add(raw *conn.RawWaiter, packet []byte) {
	packet, payload := relay.Repair(packet, raw.IsCut != 0)
	w := queue.Waiter{
		Client: clientOf(raw.Tuple), Since: clock.Of(timeOf(raw.Since)), Servers: raw.Server, IsHalfOpen: raw.IsHalfOpen != 0,
		Packet: packet, Payload: payload, Interface: raw.Ifindex, Clamp: raw.Clamp,
	}
	if raw.WasOffered != 0 {
		all.of(raw.Service).Return(w, time.Now())
		return
	}
	all.of(raw.Service).Add(w)
}

// dequeue handles EventSettled, which reports that a client is no longer waiting.
func (all *maxconnQueues) dequeue(service uint16, tuple conn.RawTuple) {
	if q := all.byService[service]; q != nil {
		q.Forget(clientOf(tuple))
	}
}

// serve carries out the queues' pending decisions and tells the data plane which services have a queue.
func (all *maxconnQueues) serve() {
	for id, q := range all.byService {
		s := all.services.get(id)
		if s.Queue.Length == 0 || !all.table.servesAny(&s) { // its clients retransmit to whichever gateway has the address now
			all.discard(id)
			continue
		}
		atomic.StoreInt64(&all.table.globals.QueuedAt[id], planeClock()) // first, so that each later end is reported
		decisions := q.Step(time.Now(), s.Queue, all.table.roomOf(&s))
		all.lengths[id].Store(int32(q.Len()))
		since := q.Since()
		all.oldest[id].Store(&since)
		for _, d := range decisions {
			_ = all.offer(id, d) // after an error, the client retransmits its packet
		}
		if !q.IsNeeded() {
			all.discard(id)
		}
	}
}

func (all *maxconnQueues) discard(service uint16) {
	atomic.StoreInt64(&all.table.globals.QueuedAt[service&maxID], 0)
	all.lengths[service&maxID].Store(0)
	all.oldest[service&maxID].Store(nil)
	delete(all.byService, service)
}

// leave empties the queues and stashes the waiting clients for the next daemon.
func (all *maxconnQueues) leave() error {
	waiters := map[uint16][]queue.Waiter{}
	for id, q := range all.byService {
		waiters[id] = q.Waiters()
		all.discard(id)
	}
	return bpffs.StashQueues(all.pins, waitersMap, waiters)
}

// inherit takes over the waiters that the previous daemon left behind.
func (all *maxconnQueues) inherit() error {
	return bpffs.UnstashQueues(all.pins, waitersMap, func(service uint16, w queue.Waiter) { all.of(service).Add(w) })
}

// refusals contains the reason that the data plane counts for each verdict.
var refusals = map[queue.Verdict]conn.DropReason{
	queue.Offer:         conn.DropNone,
	queue.RefuseFull:    conn.DropQueueFull,
	queue.RefuseTimeout: conn.DropQueueTimeout,
}

// offer returns a waiter's packet to the data plane, with the verdict.
func (all *maxconnQueues) offer(service uint16, d queue.Decision) error {
	header, err := binary.Append(nil, binary.NativeEndian, planeOffer{
		Mark: uint8(planeConstantC_OFFER_MARK), Refusal: uint8(refusals[d.Verdict]), Service: service, Ifindex: d.Interface, Clamp: d.Clamp,
	})
	if err != nil {
		return err
	}
	return all.vethPair.SendPacket(header, d.Packet)
}

// roomOf returns the argument of queue.Queue.Step for a service. It reads the counts for each set of servers only once.
func (t *connTable) roomOf(s *Service) func(queue.WantedServers) int {
	inService := balance.RoomBelow(int(t.globals.Limits[s.ID].Connections), int(atomic.LoadUint32(&t.loads.Service[s.ID].Established)))
	known := map[queue.WantedServers]int{}
	return func(servers queue.WantedServers) int {
		room, isKnown := known[servers]
		if !isKnown {
			room = min(inService, t.roomAt(s, servers))
			known[servers] = room
		}
		return room
	}
}

// roomAt returns how many more connections of a service the given servers can take.
func (t *connTable) roomAt(s *Service, servers queue.WantedServers) int {
	room := balance.Unlimited
	if servers == queue.AnyServer && !s.Stateful { // the limits of stateful servers are part of their service's
		var candidates []balance.Candidate
		for i, server := range s.Servers {
			candidates = append(candidates, balance.Candidate{
				Server: server.Server, Index: i, State: t.serverState(server.ID), Legs: t.legs(server.ID),
			})
		}
		room = balance.Room(balance.Request{AllBackups: s.AllBackups}, candidates, s.Legs)
		if s.AwaitsPromotion && len(balance.Rank(balance.Request{}, candidates, &balance.RoundRobin{})) == 0 {
			return 0
		}
	}
	for _, number := range servers {
		if id := (number - 1) & maxServerID; number != 0 {
			room = min(room, balance.RoomBelow(int(atomic.LoadUint32(&t.globals.MaxLegs[id])), t.legs(id)))
		}
	}
	return room
}
