package status

// The messages in the log that package events knows.
const (
	LogFailover    = "connections failed over"
	LogJoin        = "server joined connections"
	LogServerState = "server state changed"
)
