package logsum

import "log/slog"

// The log lines that are aggregated.
var (
	Failovers   = Line{slog.LevelWarn, "connections failed over", "connections"}
	Joins       = Line{slog.LevelInfo, "server joined connections", "connections"}
	FailedJoins = Line{slog.LevelWarn, "joins failed", "joins"}
	Refusals    = Line{slog.LevelInfo, "refused clients", "connections"}
	Drifts      = Line{slog.LevelWarn, "a server may differ from the others", "channels"}
)
