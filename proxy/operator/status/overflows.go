package status

import (
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/support/clientnet"
)

// OverflowMonitor records a shortage whenever the data plane finds a resource full. Only one goroutine may use it.
type OverflowMonitor struct {
	shortages *clientnet.Shortages
	counts    map[clientnet.Resource]uint64
}

// overflowsOf returns how often the data plane has found each resource full.
func overflowsOf(counters datapath.Counters) map[clientnet.Resource]uint64 {
	return map[clientnet.Resource]uint64{
		clientnet.Table:  counters.Dropped["table_full"],
		clientnet.Ports:  counters.Dropped["no_port"],
		clientnet.Events: counters.EventsRefused + counters.CopiesLost + counters.EndsLost,
	}
}

// NewOverflowMonitor returns a monitor that starts from the current counters, which the previous daemon has already reported.
func NewOverflowMonitor(shortages *clientnet.Shortages, counters datapath.Counters) *OverflowMonitor {
	return &OverflowMonitor{shortages, overflowsOf(counters)}
}

// Update compares the counters with those of the last call.
func (o *OverflowMonitor) Update(counters datapath.Counters) {
	for resource, count := range overflowsOf(counters) {
		if count > o.counts[resource] {
			o.shortages.Record(resource, clientnet.ID{})
		}
		o.counts[resource] = count
	}
}
