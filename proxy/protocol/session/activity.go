package session

// ServerActivity describes what a server is doing for one connection, to the extent that it can affect other clients. With
// `serialize: true`, it determines when the next client may send (see package order).
type ServerActivity uint8

// The activities.
const (
	Unframed  ServerActivity = iota // unknown, because the stream is not parsed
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
