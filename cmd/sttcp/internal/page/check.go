package page

import (
	"slices"

	"sttcp/cmd/admin"
	"sttcp/proxy/operator/status"
)

// CheckState is the state of a monitoring plugin for Nagios or Icinga, and also its exit status.
type CheckState int

// The values of CheckState.
const (
	CheckOK CheckState = iota
	CheckWarning
	CheckCritical
	CheckUnknown
)

func (s CheckState) String() string { return [...]string{"OK", "WARNING", "CRITICAL", "UNKNOWN"}[s] }

// Check is the result of `sttcp status --check`.
type Check struct {
	State CheckState `json:"state"`
	Text  string     `json:"text"`
}

// NewCheck returns the page's verdict on a node as the result of a monitoring plugin.
func NewCheck(st admin.Status) Check {
	summary := summarize(st)
	headline := summary.Title + ". " + summary.Detail
	isIncomplete := slices.ContainsFunc(st.Findings, func(f status.Finding) bool { return f.Kind == status.Incomplete })
	switch {
	case summary.Severity == bad:
		return Check{CheckCritical, headline}
	case summary.Severity == neutral || isIncomplete:
		return Check{CheckUnknown, headline}
	case summary.Severity == warning:
		return Check{CheckWarning, gapInProtection(st)}
	}
	return Check{CheckOK, headline}
}
