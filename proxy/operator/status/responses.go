package status

import (
	"strconv"
	"time"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/servers/state"
)

// ResponseCounts counts the final HTTP responses that clients have received since the daemon started. A response's time runs from the head
// of the request to the head of the response.
type ResponseCounts struct {
	Classes map[string]uint64 `json:"classes"` // by the class of the status code, such as "5xx"
	// Within is a cumulative histogram: the number of responses that took at most the number of seconds in the key, such as "0.25" or
	// AnyTime.
	Within  map[string]uint64 `json:"within"`
	Seconds float64           `json:"seconds"` // sum of the times in Within
}

// AnyTime is the key of ResponseCounts.Within that counts all responses whose time is known.
const AnyTime = "+Inf"

func keyOfBound(bound time.Duration) string { return strconv.FormatFloat(bound.Seconds(), 'f', -1, 64) }

// Buckets returns Within with numbers as keys, and without AnyTime.
func (r *ResponseCounts) Buckets() map[float64]uint64 {
	buckets := map[float64]uint64{}
	for _, bound := range session.TimeBounds {
		buckets[bound.Seconds()] = r.Within[keyOfBound(bound)]
	}
	return buckets
}

// NewResponseCounts describes a server's counts for operators. Each key is present from the start, so that Prometheus sees its first
// increase.
func NewResponseCounts(counts session.ResponseCounts) *ResponseCounts {
	r := &ResponseCounts{Classes: map[string]uint64{}, Within: map[string]uint64{}, Seconds: counts.Seconds}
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
func (r *Reporter) responses(s *state.Service) []*ResponseCounts {
	all := make([]*ResponseCounts, len(s.Servers))
	sessions, _ := r.reporterInputs.Joins.Counters(s.ID) // without a session nothing is counted
	for i, counts := range sessions.Responses {
		all[i] = NewResponseCounts(counts)
	}
	return all
}

// sumOfResponses adds up the arguments that are not nil, and changes none of them. It returns nil if all are nil.
func sumOfResponses(all ...*ResponseCounts) (sum *ResponseCounts) {
	for _, each := range all {
		if each == nil {
			continue
		}
		if sum == nil {
			sum = &ResponseCounts{}
		}
		sum.Classes = sumByKey(sum.Classes, each.Classes)
		sum.Within = sumByKey(sum.Within, each.Within)
		sum.Seconds += each.Seconds
	}
	return sum
}
