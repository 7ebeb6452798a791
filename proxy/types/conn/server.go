package conn

// IsFailing reports whether the server's health checks fail.
func (s ServerState) IsFailing() bool { return s == ServerDown || s == ServerDeclining }

// serverStateNames contains the name of each state. Workers from older builds receive these names, so they must not change.
var serverStateNames = map[ServerState]string{
	ServerUp: "up", ServerDown: "down", ServerDrained: "drained", ServerOut: "out", ServerDeclining: "declining",
}

// String returns the state's name in lower case, such as "drained".
func (s ServerState) String() string { return serverStateNames[s] }

// ServerStateNamed returns the state with the given name. An unknown name yields ServerDrained, which does not end any connection.
func ServerStateNamed(name string) ServerState { return named(serverStateNames, name, ServerDrained) }

// PortState is the result of checking whether a server's program still accepts connections.
type PortState uint8

// The values of PortState.
const (
	PortSilent  PortState = iota // the server has not answered
	PortOpen                     // the program is running
	PortRefuses                  // the program has exited
)
