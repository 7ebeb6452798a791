package logsum

import "log/slog"

// The log lines that are aggregated.
var (
	Failovers   = Line{slog.LevelWarn, "connections failed over", "connections"}
	Joins       = Line{slog.LevelInfo, "server joined connections", "connections"}
	FailedJoins = Line{slog.LevelWarn, "joins failed", "joins"}
	Refusals    = Line{slog.LevelInfo, "refused clients", "connections"}
	Drifts      = Line{slog.LevelWarn, "a server may differ from the others", "channels"}

	UnknownHostKeys     = Line{slog.LevelWarn, "server has an unknown host key", "logins"}
	MissingAlgorithms   = Line{slog.LevelWarn, "server supports none of the gateway's algorithms", "logins"}
	DifferentLogins     = Line{slog.LevelWarn, "backup disagrees about a login, so the client has no backup", "logins"}
	RefusedCertificates = Line{slog.LevelWarn, "server accepts a client's key, but not the gateway's certificate for it", "logins"}
	FailedSignatures    = Line{slog.LevelWarn, "cannot sign with the login key", "logins"}
)
