package status

import (
	"sttcp/proxy/dataplane/datapath"
	"sttcp/proxy/support/clientnet"
)

// Overflows notes a shortage whenever the data plane has found a resource full. Only one goroutine may use it.
type Overflows struct {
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

// NewOverflows begins with the current counters, which a former daemon has reported.
func NewOverflows(shortages *clientnet.Shortages, counters datapath.Counters) *Overflows {
	return &Overflows{shortages, overflowsOf(counters)}
}

// Update compares the counters with those of the last call.
func (o *Overflows) Update(counters datapath.Counters) {
	for resource, count := range overflowsOf(counters) {
		if count > o.counts[resource] {
			o.shortages.Note(resource, clientnet.ID{})
		}
		o.counts[resource] = count
	}
}
