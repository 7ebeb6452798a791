package status

import (
	"fmt"
	"log/slog"
	"sync"
	"time"

	"sttcp/configs"
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/types/catalog"
)

// missPause is how long a server must go without missing a request before it is logged again.
const missPause = time.Minute

// MissedRequestMonitor finds the servers that have missed requests because a service with two legs continued without them. The zero value
// is ready to use, and its methods may be called concurrently.
type MissedRequestMonitor struct {
	mu     sync.Mutex
	alone  map[uint16]uint64              // GateWaitCounters.Alone at the last Update, by the ID of the server
	missed map[uint16]missedRequestPeriod // by the ID of the server
}

// missedRequestPeriod is the time from a server's first missed request to its last.
type missedRequestPeriod struct{ first, last time.Time }

// Update takes the counters of a service's servers and logs each server that begins to miss requests.
func (m *MissedRequestMonitor) Update(s *catalog.Service, counters map[uint16]datapath.GateWaitCounters, now time.Time, log *slog.Logger) {
	if !s.Config.WarnsOfMissedRequests() {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.alone == nil {
		m.alone, m.missed = map[uint16]uint64{}, map[uint16]missedRequestPeriod{}
	}
	for _, sole := range s.Servers {
		if counters[sole.ID].Alone == m.alone[sole.ID] {
			continue
		}
		m.alone[sole.ID] = counters[sole.ID].Alone
		for _, other := range s.Servers {
			if other.ID != sole.ID && m.extend(other.ID, now) {
				log.Warn("a server misses requests", "service", s.Name, "server", other.Name, "remedy", configs.MissedRequestsRemedy)
			}
		}
	}
}

// extend records that a server has missed a request, and reports whether this should be logged.
func (m *MissedRequestMonitor) extend(server uint16, now time.Time) (isNews bool) {
	p, isKnown := m.missed[server]
	if !isKnown {
		p.first = now
	}
	m.missed[server] = missedRequestPeriod{p.first, now}
	return now.Sub(p.last) >= missPause
}

// findings returns a finding for each server of a service that has missed requests.
func (m *MissedRequestMonitor) findings(s *catalog.Service) (out []Finding) {
	const text = "service %s: server %s has missed requests since %s, most recently at %s. To fix it: %s"
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, server := range s.Servers {
		if p, hasMissed := m.missed[server.ID]; hasMissed {
			problem := fmt.Sprintf(text, s.Name, server.Name, p.first.Format(time.DateTime), p.last.Format(time.DateTime), configs.MissedRequestsRemedy)
			out = append(out, Finding{Kind: MissedRequests, Service: s.Name, Text: problem})
		}
	}
	return out
}
