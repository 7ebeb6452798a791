package resume

// maxFailedServers is the number of servers that may fail on the same request while the client receives nothing. The limit keeps
// a request that crashes its server from being retried on every server (R4).
const maxFailedServers = 2

// FailedServers counts the servers that failed while handling the open requests, excluding the current primary.
type FailedServers struct {
	Count int
	At    uint32 // end of the delivered responses at the last failure
}

// since returns how many servers have failed since the delivered responses reached end. Any progress resets the count.
func (s FailedServers) since(end uint32) int {
	if s.At != end {
		return 0
	}
	return s.Count
}

func (s *FailedServers) add(end uint32) { *s = FailedServers{Count: s.since(end) + 1, At: end} }

// isPoisonous reports whether so many servers have failed on the open requests that they must not be retried. end is the end
// of the delivered responses. primaryFails adds the current server to the count.
func (s FailedServers) isPoisonous(end uint32, primaryFails bool) bool {
	failures := s.since(end)
	if primaryFails {
		failures++
	}
	return failures >= maxFailedServers
}
