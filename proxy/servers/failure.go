package servers

// Failure is the code for why a server is down. The decisions have this code, and never the text of an error.
type Failure string

// The failures. A server that is up has none.
const (
	CheckFailed      Failure = "failed" // in a way that has no code of its own
	CheckRefused     Failure = "refused"
	CheckUnreachable Failure = "unreachable" // the TCP handshake has got no reply
	CheckSilent      Failure = "silent"
	CheckDeclined    Failure = "declined"
	Hanging          Failure = "hangs"
	NotChecked       Failure = "untested"
)

var failureText = map[Failure]string{
	CheckFailed:      "health check failed",
	CheckRefused:     "health check failed: connection refused",
	CheckUnreachable: "health check failed: no reply to the TCP handshake",
	CheckSilent:      "health check failed: no reply",
	CheckDeclined:    "health check failed: wrong response",
	Hanging:          "it accepts connections but does not answer them",
	NotChecked:       "it is new, and has not passed a health check yet",
}

// Text returns the failure as operators see it until this daemon's own check has told more.
func (f Failure) Text() string { return failureText[f] }

// UnmarshalText also reads the sentence of an earlier build, and the code of a later one.
func (f *Failure) UnmarshalText(text []byte) error {
	*f = Failure(text)
	if *f != "" && f.Text() == "" {
		*f = CheckFailed
	}
	return nil
}
