package session

// ServerActivity is what a server is doing for a connection, as far as other clients could notice it. With serialize: true, the
// activity decides when the next client may send (package order).
type ServerActivity uint8

// The activities.
const (
	Unframed  ServerActivity = iota // no framer can tell
	Idle                            // every complete request has been executed; half a request has no effect yet
	Executing                       // a response is due, whatever other clients do
	Blocking                        // the response may have to wait for another client, or for a transfer
)

// Activity returns what the server is doing after the bytes that the session has read.
func (s *Session) Activity() ServerActivity {
	if s.framer == nil {
		return Unframed
	}
	return s.framer.activity()
}

func executingIf(isResponseDue bool) ServerActivity {
	if isResponseDue {
		return Executing
	}
	return Idle
}
