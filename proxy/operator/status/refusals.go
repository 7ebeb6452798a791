package status

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"sttcp/proxy/dataplane/intercept"
	"sttcp/proxy/support/clientnet"
	"sttcp/proxy/support/logsum"
)

// This file reports the new connections that a service's access keys refuse, and those that the host drops.

// RefusalLog counts and logs the connections that allow, deny and maxrate_per_client refuse. Its methods may be called concurrently.
type RefusalLog struct {
	sums *logsum.Aggregator

	mu     sync.Mutex
	counts map[refusalKey]uint64
}

type refusalKey struct {
	service string
	reason  clientnet.Refusal
}

// NewRefusalLog returns a RefusalLog that writes to sums.
func NewRefusalLog(sums *logsum.Aggregator) *RefusalLog {
	return &RefusalLog{sums: sums, counts: map[refusalKey]uint64{}}
}

// Add records refused connections. client is one of their clients, and may be invalid.
func (l *RefusalLog) Add(service string, reason clientnet.Refusal, count uint64, client netip.Addr) {
	l.mu.Lock()
	l.counts[refusalKey{service, reason}] += count
	l.mu.Unlock()
	address, _ := client.Unmap().MarshalText() // it never fails
	l.sums.AddCount(logsum.Refusals, int(count), "service", service, "reason", string(reason), "client", logsum.SampleValue(address))
}

// countsOf returns the value of Service.Refused.
func (l *RefusalLog) countsOf(service string) map[string]uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	counts := map[string]uint64{}
	for _, reason := range clientnet.Refusals {
		counts[string(reason)] = l.counts[refusalKey{service, reason}]
	}
	return counts
}

// admitsNobodyAfter is how long a service must have been without a new connection before a dropped SYN counts as an outage. Until then,
// the firewall probably has an allow-list, and has dropped a stranger.
const admitsNobodyAfter = 3 * time.Second

// FirewallMonitor turns the SYNs that the host drops into findings and warnings. One goroutine calls Admitted and Dropped; any goroutine
// may call Findings.
type FirewallMonitor struct {
	log        *slog.Logger
	admittedAt map[string]time.Time // by service
	loggedAt   map[FindingKind]time.Time

	mu        sync.Mutex // guards the fields below
	remedy    string
	droppedAt time.Time
	blockedAt map[string]time.Time // by service: the latest drop, while it admits nobody
}

// NewFirewallMonitor returns a monitor that has seen no drop.
func NewFirewallMonitor(log *slog.Logger) *FirewallMonitor {
	return &FirewallMonitor{
		log: log, admittedAt: map[string]time.Time{}, loggedAt: map[FindingKind]time.Time{}, blockedAt: map[string]time.Time{},
	}
}

// Admitted records that a service has accepted a connection.
func (m *FirewallMonitor) Admitted(service string) {
	m.admittedAt[service] = time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.blockedAt, service)
}

const (
	refusedText  = "this host refuses new connections"
	filteredText = "this host drops the new connections of some clients"
)

// Dropped records that the host has dropped SYNs to these services.
func (m *FirewallMonitor) Dropped(services []string) {
	remedy, now := intercept.ExplainRefusals(), time.Now()
	kind, level, text := Filtered, slog.LevelInfo, filteredText
	m.mu.Lock()
	m.remedy, m.droppedAt = remedy, now
	for _, name := range services {
		if now.Sub(m.admittedAt[name]) >= admitsNobodyAfter {
			m.blockedAt[name] = now
			kind, level, text = Refused, slog.LevelWarn, refusedText
		}
	}
	m.mu.Unlock()
	if now.Sub(m.loggedAt[kind]) >= clientnet.LoggedEvery {
		m.loggedAt[kind] = now
		m.log.Log(context.Background(), level, text, "services", strings.Join(services, ","), "remedy", remedy)
	}
}

// Findings returns an outage for each service that admits nobody, or else a notice about recent drops.
func (m *FirewallMonitor) Findings() (out []Finding) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(m.blockedAt)) {
		if time.Since(m.blockedAt[name]) < clientnet.ShownFor {
			out = append(out, Finding{Kind: Refused, Service: name, Text: refusedText + " to service " + name + ": " + m.remedy})
		}
	}
	if len(out) == 0 && time.Since(m.droppedAt) < clientnet.ShownFor {
		out = append(out, Finding{Kind: Filtered, Text: filteredText + ". If that is not intended: " + m.remedy})
	}
	return out
}
