package status

import (
	"log/slog"
	"sync"
	"time"

	"sttcp/proxy/support/clientnet"
)

// DropCounter describes a counter of the data plane that grows when new connections fail.
type DropCounter struct {
	Counter string // key in datapath.Counters.Dropped
	Kind    FindingKind
	Message string        // for the log, and the beginning of the finding's text
	Remedy  func() string // called after the counter has grown; may be slow
}

// Translations counts the clients that reach a service only through DNAT. intercept.CountTranslated returns its counter.
var Translations = DropCounter{
	Counter: "translated", Kind: Refused,
	Message: "this host is translating the destination of new connections to a service (DNAT), and the data plane cannot serve them",
	Remedy: func() string {
		return "make the original address a virtual IP and the original port one of the service's, or translate on another host"
	},
}

// TakenPort counts the SYNs for which the data plane found no source port that their server would accept.
var TakenPort = DropCounter{
	Counter: "port_taken", Kind: PortTaken, Message: "new connections are being refused, because there is no free source port towards their server",
	Remedy: func() string {
		return "let clients use ports above 1023; with `source: client`, give each port of the service its own port on the servers"
	},
}

// The configured limits, at which new connections wait or are refused.
var (
	FullServers = limitDrop("server_full", "new connections are waiting, because their servers have reached maxconn",
		"add a server, or raise the servers' maxconn; sttcp servers shows their legs")
	FullService = limitDrop("service_full", "new connections are waiting, because their service has reached maxconn",
		"raise maxconn, or set idle_timeout; sttcp status shows each service's connections")
	FullClient = limitDrop("client_full", "new connections are waiting, because their client has reached maxconn_per_client",
		"sttcp connections shows the clients; raise the limit if many share an address")
	FullQueue = limitDrop("queue_full", "new connections are being refused, because maxqueue clients are already waiting at a maxconn or for a promotion",
		"add a server, or raise maxconn or maxqueue; sttcp status shows each service's queue")
	QueueTimeout = limitDrop("queue_timeout",
		"new connections are being refused, because they waited longer than queue_timeout at a maxconn or for a promotion",
		"add a server, or raise maxconn or queue_timeout; sttcp status shows each service's queue")
)

func limitDrop(counter, message, remedy string) DropCounter {
	return DropCounter{Counter: counter, Kind: MaxConn, Message: message, Remedy: func() string { return remedy }}
}

// DropMonitor turns the growth of counters into findings and warnings. One goroutine calls Update; any goroutine may call Findings.
type DropMonitor struct {
	log     *slog.Logger
	watched []watchedDrop

	mu sync.Mutex // guards finding and grewAt of each watchedDrop
}

type watchedDrop struct {
	DropCounter
	count    uint64
	loggedAt time.Time

	finding Finding
	grewAt  time.Time
}

// NewDropMonitor watches counters. dropped contains their current values, which the previous daemon has already reported.
func NewDropMonitor(log *slog.Logger, dropped map[string]uint64, drops ...DropCounter) *DropMonitor {
	d := &DropMonitor{log: log}
	for _, drop := range drops {
		d.watched = append(d.watched, watchedDrop{DropCounter: drop, count: dropped[drop.Counter]})
	}
	return d
}

// Update compares the counters with those of the last call.
func (d *DropMonitor) Update(dropped map[string]uint64) {
	for i := range d.watched {
		w := &d.watched[i]
		hasGrown := dropped[w.Counter] > w.count
		w.count = dropped[w.Counter] // an nftables counter resets when its table is recreated
		if !hasGrown {
			continue
		}
		remedy, now := w.Remedy(), time.Now()
		if now.Sub(w.loggedAt) >= clientnet.LoggedEvery {
			w.loggedAt = now
			d.log.Warn(w.Message, "since_start", w.count, "remedy", remedy)
		}
		d.mu.Lock()
		w.finding = Finding{Kind: w.Kind, Text: w.Message + ": " + remedy}
		w.grewAt = now
		d.mu.Unlock()
	}
}

// Findings returns a finding for each counter that has grown recently.
func (d *DropMonitor) Findings() (out []Finding) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for i := range d.watched {
		if w := &d.watched[i]; time.Since(w.grewAt) < clientnet.ShownFor {
			out = append(out, w.finding)
		}
	}
	return out
}
