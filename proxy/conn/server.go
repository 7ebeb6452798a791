package conn

// ServerState is what a server gets. It follows from health checks and operators' commands.
type ServerState uint8

// The states of a server. They have the numbers of enum server_state.
const (
	// ServerUp: the server gets new connections.
	ServerUp ServerState = iota
	// ServerDown: its health checks fail. A connection of a stateless service continues with another server, and a new
	// one tries this server only if no other one is up. On a stateful service, a client that needs this server waits.
	ServerDown
	// ServerDrained: the server gets no new connections of a stateless service. A connection with two legs drops the one
	// to this server, at the latest when the next response begins.
	ServerDrained
	// ServerOut: the server loses all its legs at once, and gets no new ones.
	ServerOut
	// ServerDeclining: as ServerDown, but no new connection of a stateless service tries the server.
	ServerDeclining
)

// IsFailing reports whether the server's health checks fail.
func (s ServerState) IsFailing() bool { return s == ServerDown || s == ServerDeclining }

// String returns the state's name in lower case, such as "drained".
func (s ServerState) String() string {
	return [...]string{"up", "down", "drained", "out", "declining"}[s]
}
