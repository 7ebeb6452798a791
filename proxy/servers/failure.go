package servers

// FailureCode is a short code for why a server is down. Decisions stores the code instead of the error text, to keep its size
// bounded.
type FailureCode string

// The values of FailureCode. A server that is up has the empty string.
const (
	CheckFailed      FailureCode = "failed" // any failure without a more specific code
	CheckRefused     FailureCode = "refused"
	CheckUnreachable FailureCode = "unreachable" // the TCP handshake received no reply
	CheckSilent      FailureCode = "silent"
	CheckDeclined    FailureCode = "declined"
	Hanging          FailureCode = "hangs"
	NotChecked       FailureCode = "untested"
)

var failureText = map[FailureCode]string{
	CheckFailed:      "health check failed",
	CheckRefused:     "health check failed: connection refused",
	CheckUnreachable: "health check failed: no reply to the TCP handshake",
	CheckSilent:      "health check failed: no reply",
	CheckDeclined:    "health check failed: wrong response",
	Hanging:          "it accepts connections but does not answer them",
	NotChecked:       "it is new, and has not passed a health check yet",
}

// Text describes the failure for operators. The status shows it until a check by this daemon provides details.
func (f FailureCode) Text() string { return failureText[f] }

// UnmarshalText reads any unknown value as CheckFailed, so that every failure has a description.
func (f *FailureCode) UnmarshalText(text []byte) error {
	*f = FailureCode(text)
	if *f != "" && f.Text() == "" {
		*f = CheckFailed
	}
	return nil
}
