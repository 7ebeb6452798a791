package cli

import (
	"errors"
	"fmt"
	"strings"

	"sttcp/cmd/sttcp/internal/page"
	"sttcp/proxy/protocol"
)

// This file implements `sttcp status --check`, which follows the conventions of monitoring plugins for Nagios and Icinga.

// nagiosResult is the result of the check. It is an error, because that is all that a command can return.
type nagiosResult page.Check

func (r nagiosResult) Error() string { return r.Text }

// finishPlugin prints the result of the check as one line, and returns the exit status. Any other error, even wrong usage,
// means that the state is unknown.
func (a *app) finishPlugin(err error) int {
	var result nagiosResult
	if !errors.As(err, &result) {
		result = nagiosResult{State: page.CheckUnknown, Text: err.Error()}
	}
	text := strings.NewReplacer("\n", "; ", "|", "/").Replace(result.Text) // a bar would begin the performance data
	fmt.Fprintf(a.out, "STTCP %v: %s\n", result.State, protocol.Printable(text))
	return int(result.State)
}
