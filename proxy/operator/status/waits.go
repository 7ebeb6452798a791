package status

import (
	"fmt"
	"sync"
	"time"

	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/types/catalog"
)

// SlowServerMonitor finds the servers that keep clients waiting. The zero value is ready to use, and its methods may be called
// concurrently.
type SlowServerMonitor struct {
	mu      sync.Mutex
	servers map[uint16]waitHistory // by the ID of the server
}

// waitHistory holds a server's counters for each recent second, oldest first.
type waitHistory []datapath.GateWaitCounters

// Identical servers on busy machines also make clients wait, but only rarely or alternately. These thresholds distinguish a slow server
// from that.
const (
	waitSeconds    = 60 // length of a waitHistory
	calmSeconds    = 10 // a server is no longer slow after this many seconds without a slow one
	minSlowSeconds = 5  // a single pause can delay many connections
	minLongWaits   = 20
	oneSided       = 10 // a slow server is behind this many times as often as it is ahead
	rare           = 20 // a second is slow only if at least one in this many responses had a long wait
)

// Update takes the counters of all servers. It must be called once a second.
func (m *SlowServerMonitor) Update(counters map[uint16]datapath.GateWaitCounters) {
	m.mu.Lock()
	defer m.mu.Unlock()
	next := make(map[uint16]waitHistory, len(counters))
	for id, now := range counters {
		history := m.servers[id]
		next[id] = append(history[max(0, len(history)-waitSeconds):], now)
	}
	m.servers = next
}

// findings returns a finding for each slow server of a service.
func (m *SlowServerMonitor) findings(s *catalog.Service) (out []Finding) {
	const text = "service %s: server %s is slow: in the last minute, it was late %d times with data that the other server " +
		"had already sent, and clients waited %v in total. Check this server's load and network"
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, server := range s.Servers {
		if history := m.servers[server.ID]; history.isSlow() {
			sum := history.sum()
			problem := fmt.Sprintf(text, s.Name, server.Name, sum.Behind, sum.Time.Round(100*time.Millisecond))
			out = append(out, Finding{Kind: SlowServer, Service: s.Name, Text: problem})
		}
	}
	return out
}

// sum returns how much the counters have grown during the history, which must not be empty.
func (h waitHistory) sum() datapath.GateWaitCounters {
	first, last := h[0], h[len(h)-1]
	return datapath.GateWaitCounters{
		Responses: last.Responses - first.Responses, Time: last.Time - first.Time,
		Behind: last.Behind - first.Behind, Ahead: last.Ahead - first.Ahead,
	}
}

func (h waitHistory) isSlow() bool {
	var slowSeconds, fastSeconds, sinceSlow int
	for i := 1; i < len(h); i++ {
		second := h[i-1 : i+1].sum()
		sinceSlow++
		switch {
		case second.Behind > second.Ahead && second.Behind*rare >= second.Responses:
			slowSeconds++
			sinceSlow = 0
		case second.Ahead > second.Behind && second.Ahead*rare >= second.Responses:
			fastSeconds++
		}
	}
	isLasting := slowSeconds >= max(minSlowSeconds, oneSided*fastSeconds) && sinceSlow < calmSeconds
	return isLasting && h.sum().Behind >= max(minLongWaits, oneSided*h.sum().Ahead)
}
