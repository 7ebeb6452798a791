package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/page"
	"sttcp/proxy/protocol"
)

// This file implements `sttcp status --check`, which follows the conventions of monitoring plugins for Nagios and Icinga.

// nagiosResult is the result of the check. It is an error, because that is all that a command can return.
type nagiosResult page.Check

func (r nagiosResult) Error() string { return r.Text }

// finishPlugin prints the result of the check as one line and returns the exit status. Any other error, even a usage error, means that the
// state is unknown.
func (a *app) finishPlugin(err error) int {
	var result nagiosResult
	if !errors.As(err, &result) {
		result = nagiosResult{State: page.CheckUnknown, Text: err.Error()}
	}
	text := strings.NewReplacer("\n", "; ", "|", "/").Replace(result.Text) // a pipe would start the performance data
	fmt.Fprintf(a.out, "STTCP %v: %s\n", result.State, protocol.Printable(text))
	return int(result.State)
}

// checkTimeout is below the ten seconds after which NRPE gives up on a plugin.
const checkTimeout = 8 * time.Second

// runCheck returns the result of askNode, or an error after a.checkTimeout. A context would not limit every step: the configuration and
// the token may be on a disk that hangs.
func (a *app) runCheck(cmd *cobra.Command, askAdmin func() error) error {
	result := make(chan error, 1)
	go func() { result <- askNode(cmd, askAdmin) }()
	select {
	case err := <-result:
		return err
	case <-time.After(a.checkTimeout):
		return fmt.Errorf("no status within %v: the daemon is stopped or hangs, or its host is overloaded or unreachable", a.checkTimeout)
	}
}

// askNode returns the result of the check. askAdmin gets it from the admin interface, which only root may use. Other users get it from
// the status page.
func askNode(cmd *cobra.Command, askAdmin func() error) error {
	socket := cmd.Flag("socket").Value.String()
	if admin.IsTCP(socket) && !cmd.Flags().Changed("token-file") { // over TCP, the admin interface always needs a token
		return askPage(cmd, socket)
	}
	err := askAdmin()
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	if socket != "" { // the configuration may be that of another node
		return fmt.Errorf("%w, or %s", err, selectPage)
	}
	source := configInput{file: cmd.Flag("config").Value.String(), flags: cmd.Flags()}
	address, findErr := source.findPage()
	switch {
	case findErr != nil:
		return fmt.Errorf("%w; %s", findErr, selectPage)
	case address == "":
		return fmt.Errorf("%w; other users need admin.metrics, which is turned off", err)
	}
	return askPage(cmd, address)
}

const selectPage = "give the address of admin.metrics with --socket HOST:PORT"

// askPage returns the result of the check from the status page at address.
func askPage(cmd *cobra.Command, address string) error {
	check, err := page.ReadCheck(cmd.Context(), address)
	if err != nil {
		return fmt.Errorf("query the status page at %s: %w; if the node is running, %s", address, err, selectPage)
	}
	return nagiosResult(check)
}
