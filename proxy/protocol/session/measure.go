package session

import (
	"cmp"
	"slices"
	"time"
)

// This file counts HTTP responses, and measures the time from the head of each request to the head of its response.

// StatusClasses names the elements of ResponseCounts.Classes. The only final response of the first class is 101 Switching
// Protocols.
var StatusClasses = [...]string{"1xx", "2xx", "3xx", "4xx", "5xx"}

// TimeBounds contains the upper bounds of ResponseCounts.Buckets: the Prometheus defaults, plus one extra bound at each end.
var TimeBounds = [...]time.Duration{
	time.Millisecond, 5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second, 30 * time.Second,
}

// ResponseCounts counts the final HTTP responses of a server.
type ResponseCounts struct {
	Classes [len(StatusClasses)]uint64
	// Buckets counts each response at the first bound that its time does not exceed. The last bucket has no bound. A response
	// is missing here if the time of its request is unknown.
	Buckets [len(TimeBounds) + 1]uint64
	Seconds float64 // sum of the times in Buckets
}

// addStatus counts a status code. Like a client, it treats a code above 599 as a server error (RFC 9110, 15).
func (c *ResponseCounts) addStatus(status int) {
	class := min(max(status/100, 1), len(c.Classes))
	c.Classes[class-1]++
}

func (c *ResponseCounts) addTime(took time.Duration) {
	bucket, _ := slices.BinarySearch(TimeBounds[:], took)
	c.Buckets[bucket]++
	c.Seconds += took.Seconds()
}

// Measure prepares the HTTP statistics for the next calls of Read. now is when those bytes reached the gateway, on any
// monotonic clock, or 0 if unknown. Responses are counted in counts, unless it is nil. If they were delayed by a slow backup,
// their response times are recorded in slowBackup instead. Other protocols ignore Measure.
func (s *Session) Measure(now time.Duration, counts, slowBackup *ResponseCounts) {
	s.now = now
	s.counts = counts
	s.times = cmp.Or(slowBackup, counts)
}

// requestArrival is the time at which the head of a request was complete.
type requestArrival struct {
	request int // its number in the connection, from 0
	at      time.Duration
}

// arrivalSize is the size of a requestArrival in bytes.
const arrivalSize = 16

// recordRequestHead records the arrival of the newest request, unless the pipeline is too long.
func (f *httpFramer) recordRequestHead(s *Session) {
	newest := requestArrival{request: f.requests.Count() - 1, at: s.now}
	if s.now != 0 && len(f.arrivals) < maxOpen {
		f.arrivals = append(f.arrivals, newest)
	}
	if s.tracker != nil {
		s.tracker.addRequest(newest)
	}
}

// recordResponseHead counts the final response to the given request.
func (f *httpFramer) recordResponseHead(s *Session, request int) {
	requestedAt, isKnown := f.takeArrival(request)
	if s.counts == nil {
		return
	}
	s.counts.addStatus(f.responses.Status())
	if isKnown {
		s.times.addTime(max(s.now-requestedAt, 0))
	}
}

// takeArrival removes the arrival of the oldest unanswered request, which has this number.
func (f *httpFramer) takeArrival(request int) (at time.Duration, isKnown bool) {
	if len(f.arrivals) == 0 || f.arrivals[0].request != request {
		return 0, false
	}
	at = f.arrivals[0].at
	f.arrivals = slices.Delete(f.arrivals, 0, 1)
	return at, true
}
