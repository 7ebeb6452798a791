package page

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"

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

// Check is the result of `sttcp status --check`. It contains only text that the page shows anyway.
type Check struct {
	State CheckState `json:"state"`
	Text  string     `json:"text"`
}

// NewCheck returns the page's verdict on a node as the result of a monitoring plugin.
func NewCheck(st admin.Status) Check {
	summary := summarize(st)
	headline := summary.Title + ". " + summary.Detail
	_, isIncomplete := status.FindingWith(status.SeverityUnknown, st.Findings)
	switch {
	case summary.Severity == bad:
		return Check{CheckCritical, headline}
	case summary.Severity == neutral || isIncomplete:
		return Check{CheckUnknown, headline}
	case gapInProtection(st) != "":
		return Check{CheckWarning, headline}
	}
	return Check{CheckOK, headline}
}

// ReadCheck gets the Check of a node from its status page at address, HOST:PORT.
func ReadCheck(ctx context.Context, address string) (Check, error) {
	connect := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	client := http.Client{Transport: &http.Transport{DialContext: connect, DisableKeepAlives: true}}
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/status.json", nil) // the URL is valid, and passes isDirect
	response, err := client.Do(request)
	if err != nil {
		return Check{}, errors.Unwrap(err) // without the URL, whose host name is meaningless
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return Check{}, fmt.Errorf("the response is %s", response.Status)
	}
	// A response from another program or an older gateway must not be mistaken for OK.
	got := struct{ Check Check }{Check{State: -1}}
	if err := json.NewDecoder(response.Body).Decode(&got); err != nil {
		return Check{}, fmt.Errorf("read the response: %w", err)
	}
	if got.Check.State < CheckOK || got.Check.State > CheckUnknown {
		return Check{}, errors.New("the response contains no check result")
	}
	return got.Check, nil
}
