package status

import (
	"sttcp/proxy/plane/datapath"
	"sttcp/proxy/support/origin"
)

// Overflows notes a shortage whenever the data plane has found a resource full. Only one goroutine may use it.
type Overflows struct {
	shortages *origin.Shortages
	counts    map[origin.Resource]uint64
}

// overflowsOf returns how often the data plane has found each resource full.
func overflowsOf(counters datapath.Counters) map[origin.Resource]uint64 {
	return map[origin.Resource]uint64{
		origin.Table:  counters.Dropped["table_full"],
		origin.Ports:  counters.Dropped["no_port"],
		origin.Events: counters.EventsRefused + counters.CopiesLost + counters.EndsLost,
	}
}

// NewOverflows begins with the current counters, which a former daemon has reported.
func NewOverflows(shortages *origin.Shortages, counters datapath.Counters) *Overflows {
	return &Overflows{shortages, overflowsOf(counters)}
}

// Update compares the counters with those of the last call.
func (o *Overflows) Update(counters datapath.Counters) {
	for resource, count := range overflowsOf(counters) {
		if count > o.counts[resource] {
			o.shortages.Note(resource, origin.ID{})
		}
		o.counts[resource] = count
	}
}
