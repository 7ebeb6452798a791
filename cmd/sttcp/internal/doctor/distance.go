package doctor

import (
	"context"
	"fmt"
	"time"

	"sttcp/proxy/servers/health"
)

// This file finds the servers that are too far away for their health checks. Such a server works, but the gateway marks it down.

// timeHandshake returns the round-trip time to a server. It repeats a handshake that seems too slow, because ARP, a lost packet or a busy
// host may have delayed it.
func timeHandshake(s server, path health.Path) (shortest time.Duration, err error) {
	const repeats = 2
	measure := func() (time.Duration, error) {
		began := time.Now()
		err := health.Port(context.Background(), path, max(responseTime, s.service.Health.ConnectTimeout))
		return time.Since(began), err
	}
	if shortest, err = measure(); err != nil {
		return 0, err
	}
	for i := 0; i < repeats && shortest > longestRoundTrip(s); i++ {
		if again, err := measure(); err == nil {
			shortest = min(shortest, again)
		}
	}
	return shortest, nil
}

// roundTripsOfCheck returns how many round trips a server's health check takes at least.
func roundTripsOfCheck(s server) time.Duration {
	n := time.Duration(1)
	if s.Check && s.service.ChecksByTLS() {
		n++
	}
	if h := s.service.Health; s.Check && (h.Expect != nil || h.HTTP != nil) {
		n++
	}
	return n
}

// longestRoundTrip returns the round-trip time up to which a server passes its checks. A tenth of each timeout is left for jitter.
func longestRoundTrip(s server) time.Duration {
	h := s.service.Health
	return min(h.ConnectTimeout, h.Timeout/roundTripsOfCheck(s)) * 9 / 10
}

// tooDistant warns about a server whose checks would time out. The remedy has both keys, because either one alone can be too little:
// health.timeout limits health.connect_timeout, but does not raise it in a stateful service, or if the file gives it.
func tooDistant(s server, roundTrip time.Duration) []finding {
	if roundTrip <= longestRoundTrip(s) {
		return nil
	}
	const step = 100 * time.Millisecond
	h, ample := s.service.Health, max((2*roundTrip).Round(step), step)
	fix := fmt.Sprintf("set health.timeout: %v and health.connect_timeout: %v",
		max(h.Timeout, ample*roundTripsOfCheck(s)), max(h.ConnectTimeout, ample))
	return []finding{warn(fix, "%s is too far away for its health check (a round trip takes %v), so the gateway will mark it down",
		s, roundTrip.Round(time.Millisecond))}
}
