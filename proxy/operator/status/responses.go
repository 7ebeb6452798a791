package status

import (
	"strconv"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers/state"
)

// Responses counts the final HTTP responses that clients have got since the daemon started. A response's time runs from the
// head of the request to the head of the response.
type Responses struct {
	Classes map[string]uint64 `json:"classes"` // by the class of the status code, such as "5xx"
	// Within is a cumulative histogram: the number of responses that have taken at most so many seconds, such as "0.25" or AnyTime.
	Within  map[string]uint64 `json:"within"`
	Seconds float64           `json:"seconds"` // sum of the times in Within
}

// AnyTime is the key of Responses.Within that counts all responses whose time is known.
const AnyTime = "+Inf"

func keyOfBound(bound time.Duration) string { return strconv.FormatFloat(bound.Seconds(), 'f', -1, 64) }

// Buckets returns Within with numbers as keys, and without AnyTime.
func (r *Responses) Buckets() map[float64]uint64 {
	buckets := map[float64]uint64{}
	for _, bound := range session.TimeBounds {
		buckets[bound.Seconds()] = r.Within[keyOfBound(bound)]
	}
	return buckets
}

// NewResponses describes a server's counts for operators. Each key is present from the start, so that Prometheus sees its first increase.
func NewResponses(counts session.ResponseCounts) *Responses {
	r := &Responses{Classes: map[string]uint64{}, Within: map[string]uint64{}, Seconds: counts.Seconds}
	for i, class := range session.StatusClasses {
		r.Classes[class] = counts.Classes[i]
	}
	var total uint64
	for i, bound := range session.TimeBounds {
		total += counts.Buckets[i]
		r.Within[keyOfBound(bound)] = total
	}
	r.Within[AnyTime] = total + counts.Buckets[len(session.TimeBounds)]
	return r
}

// responses returns the responses of each server of a service. They are nil unless the gateway frames the service's HTTP.
func (r *Reporter) responses(s *state.Service) []*Responses {
	all := make([]*Responses, len(s.Servers))
	sessions, _ := r.gateway.Joins.Counters(s.ID) // without a session nothing is counted
	for i, counts := range sessions.Responses {
		all[i] = NewResponses(counts)
	}
	return all
}

// sumOfResponses adds up the arguments that are not nil, and changes none of them. It returns nil if all are nil.
func sumOfResponses(all ...*Responses) (sum *Responses) {
	for _, each := range all {
		if each == nil {
			continue
		}
		if sum == nil {
			sum = &Responses{}
		}
		sum.Classes = sumByKey(sum.Classes, each.Classes)
		sum.Within = sumByKey(sum.Within, each.Within)
		sum.Seconds += each.Seconds
	}
	return sum
}
