package controller

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/types/conn"
)

const (
	// exchangeTime is how long a planned handover waits for one request and its response. It also limits each of the two
	// phases of DisconnectClients.
	exchangeTime = 5 * time.Second
	// slowAfter is the age beyond which an exchange is no longer expected to end soon.
	slowAfter = 250 * time.Millisecond
	// intentTime limits awaitNoIntents.
	intentTime = time.Second
	// longestHandover limits how much longer new clients are kept waiting, in case the daemon dies during the handover.
	longestHandover = 10 * time.Second
)

// handoverDrain tracks the relayed connections of a shard before a planned handover.
type handoverDrain struct {
	shard    *shardRole
	services serviceList
	plane    dataplaneRoleSetter
	workers  *workerManager
	log      *slog.Logger

	// The results of the last refresh:
	open     int                                  // number of connections
	inFlight map[conn.RealClient]inFlightExchange // by socket
}

// inFlightExchange is a request whose response is not complete yet.
type inFlightExchange struct {
	number uint64    // see termination.Exchange
	since  time.Time // when the drain first saw the exchange
}

// awaitQuiet waits until no slow request is in flight. Otherwise the clients that are disconnected first could not reconnect
// until that request has finished.
func (d *handoverDrain) awaitQuiet(ctx context.Context) {
	d.refresh()
	if len(d.inFlight) == 0 {
		return
	}
	began := time.Now()
	limit := exchangeTime
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2) // a stop with a short drain needs time for the handover drain too
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	d.log.Info("the switchover is waiting for requests in flight", "virtual_ip", d.shard.cfg.Name, "connections", len(d.inFlight))
	_ = wait.Poll(ctx, func() bool { // the handover proceeds even if there is no quiet moment
		d.refresh()
		// The exchanges from before the handover have an unknown age, so they are treated as slow.
		return d.countOlderThan(min(slowAfter, time.Since(began))) == 0
	})
}

// awaitEnds waits until each connection has ended or its exchange has exceeded exchangeTime.
func (d *handoverDrain) awaitEnds(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTime)
	defer cancel()
	_ = wait.Poll(ctx, func() bool { // d.open shows the result
		d.refresh()
		return d.countOlderThan(exchangeTime) == d.open
	})
	if d.open > 0 {
		d.log.Warn("some of the worker's connections are still busy and will end with the switchover",
			"virtual_ip", d.shard.cfg.Name, "connections", d.open)
	}
}

// awaitNoIntents waits until the standbys know that no FTP write is in flight. It ignores ctx's cancellation, because the writes have
// already been given time to finish and the wait is brief.
func (d *handoverDrain) awaitNoIntents(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), intentTime)
	defer cancel()
	_ = wait.Poll(ctx, func() bool { // otherwise the successor makes a server stale, and logs why
		return !slices.ContainsFunc(d.services, d.workers.mayLeaveIntent)
	})
}

// setLeaving tells the workers to close idle connections and makes new clients wait until a deadline of datapath.BootTime. 0
// cancels both.
func (d *handoverDrain) setLeaving(until uint64) {
	shard := d.shard
	for _, s := range d.services {
		d.plane.DeferClients(shard.serviceShard(s.ID), until)
		d.workers.Update(s.Key, func(to *control.Service) { control.Mark(&to.LeavingShards, shard.number(), until != 0) })
	}
}

// refresh updates open and inFlight. A socket that no worker reports is treated as in flight: it is still in its handshake, or the kernel
// is sending its last bytes.
func (d *handoverDrain) refresh() {
	sockets := d.openSockets()
	prev := d.inFlight
	d.open = len(sockets)
	d.inFlight = map[conn.RealClient]inFlightExchange{}
	if d.open == 0 {
		return
	}
	latest, err := d.workers.Exchanges(d.shard.number())
	if err != nil { // no exchange is known to be old, so the handover drain begins now, and waits for all connections
		d.log.Debug("the requests in flight are unknown", "error", err)
		return
	}
	for ends, socket := range sockets {
		exchange := latest[ends]
		isDelivered := socket.WQueue == 0 // the kernel may still be sending megabytes of a download that the worker has finished
		if exchange.IsOver && isDelivered {
			continue
		}
		seen, wasInFlight := prev[ends]
		if !wasInFlight || exchange.Number > seen.number {
			seen = inFlightExchange{number: exchange.Number, since: time.Now()}
		}
		d.inFlight[ends] = seen
	}
}

// countOlderThan returns how many exchanges have been in flight for longer than age.
func (d *handoverDrain) countOlderThan(age time.Duration) (count int) {
	for _, exchange := range d.inFlight {
		if time.Since(exchange.since) > age {
			count++
		}
	}
	return count
}

// openSockets returns the sockets of the shard's relayed connections.
func (d *handoverDrain) openSockets() map[conn.RealClient]*netlink.Socket {
	sockets := map[conn.RealClient]*netlink.Socket{}
	for s, socket := range clientSockets(d.services) {
		ends := endsOf(socket)
		isInShard := d.workers.Settings(s.Key).ShardOf(ends.From, ends.To.Addr()) == d.shard.number()
		if isInShard && lacksEnd(socket) {
			sockets[ends] = socket
		}
	}
	return sockets
}

// lacksEnd reports whether the peer of a socket has not acknowledged its FIN yet. That includes clients that no worker has accepted.
func lacksEnd(socket *netlink.Socket) bool {
	return !slices.Contains([]uint8{unix.BPF_TCP_FIN_WAIT2, unix.BPF_TCP_TIME_WAIT, unix.BPF_TCP_CLOSE}, socket.State)
}
