package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"sttcp/cmd/admin"
	"sttcp/cmd/sttcp/internal/lists"
	"sttcp/cmd/sttcp/internal/page"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/protocol"
)

// This file implements `sttcp status --check`, which follows the conventions of monitoring plugins for Nagios and Icinga.

// nagiosState is a plugin's exit status.
type nagiosState int

const (
	pluginOK nagiosState = iota
	pluginWarning
	pluginCritical
	pluginUnknown
)

func (s nagiosState) String() string { return [...]string{"OK", "WARNING", "CRITICAL", "UNKNOWN"}[s] }

// nagiosResult is the result of the check. It is an error, because that is all that a command can return.
type nagiosResult struct {
	state nagiosState
	text  string
}

func (r nagiosResult) Error() string { return r.text }

// finishPlugin prints the result of the check as one line, and returns the exit status. Any other error, even wrong usage,
// means that the state is unknown.
func (a *app) finishPlugin(err error) int {
	var result nagiosResult
	if !errors.As(err, &result) {
		result = nagiosResult{pluginUnknown, err.Error()}
	}
	text := strings.NewReplacer("\n", "; ", "|", "/").Replace(result.text) // a bar would begin the performance data
	fmt.Fprintf(a.out, "STTCP %v: %s\n", result.state, protocol.Printable(text))
	return int(result.state)
}

// checkProtection checks whether the services of this gateway have all the protection that their configuration can give.
func checkProtection(st admin.Status) nagiosResult {
	title, detail := page.Headline(st)
	headline := title + ". " + detail
	if page.HasOutage(st) {
		return nagiosResult{pluginCritical, headline}
	}
	if slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Kind == status.Incomplete }) {
		return nagiosResult{pluginUnknown, headline}
	}
	state := pluginUnknown
	for _, p := range st.Protection {
		if p.Server.Survives == status.SurvivalUnknown { // another gateway serves it
			continue
		}
		if gap := gapInProtection(st, p); gap != "" {
			return nagiosResult{pluginWarning, fmt.Sprintf("service %s may not survive %s", p.Service, gap)}
		}
		state = pluginOK
	}
	// With termination, open connections end with the gateway anyway, but new clients still need a standby.
	for _, f := range st.Findings {
		if state == pluginOK && (f.Kind == status.NoStandby || f.Kind == status.LastMajority) {
			return nagiosResult{pluginWarning, f.Text}
		}
	}
	return nagiosResult{state, headline}
}

// gapInProtection names a loss that a service should survive but may not, with the reason. It returns "" if there is none.
func gapInProtection(st admin.Status, p status.ServiceProtection) string {
	service := lists.Find(st.Services, func(s status.Service) bool { return s.Name == p.Service })
	shouldSurviveGateway := len(st.Nodes) > 0 && service.Termination == ""
	switch {
	case !p.Server.Survives.IsAsConfigured():
		return "the loss of a server: " + p.Server.Reason
	case shouldSurviveGateway && !p.Gateway.Survives.IsAsConfigured():
		return "the loss of the gateway: " + p.Gateway.Reason
	}
	return ""
}
