package conn

// IsFailing reports whether the server's health checks fail.
func (s ServerState) IsFailing() bool { return s == ServerDown || s == ServerDeclining }

// String returns the state's name in lower case, such as "drained".
func (s ServerState) String() string {
	names := [...]string{ServerUp: "up", ServerDown: "down", ServerDrained: "drained", ServerOut: "out", ServerDeclining: "declining"}
	return names[s]
}
