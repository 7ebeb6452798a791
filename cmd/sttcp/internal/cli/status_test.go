package cli

import (
	"slices"
	"strings"
	"testing"

	"sttcp/cmd/admin"
	"sttcp/configs"
	"sttcp/proxy/operator/status"
)

// sevenServices returns the status of a single gateway whose services all have the same long note.
func sevenServices() admin.Status {
	st := fakeNode{"alone"}.Status()
	st.Services, st.Servers, st.Protection, st.Findings = nil, nil, nil, nil
	for _, name := range []string{"shop", "mirror", "api", "blog", "wiki", "mail", "sixteen-letters-"} {
		st.Services = append(st.Services, status.Service{Name: name, Connections: 100_000, ProtectedConnections: 100_000})
		st.Servers = append(st.Servers, status.Server{Service: name, Name: "s1", State: "up"}, status.Server{Service: name, Name: "s2", State: "down"})
		st.Protection = append(st.Protection, status.ServiceProtection{
			Service: name, Server: status.Protection{Survives: status.SurvivalSafeRequests}, Gateway: status.Protection{Survives: status.SurvivalNo},
		})
		st.Findings = append(st.Findings, status.Finding{Kind: status.ConfigWarning, Text: configs.TerminationWarning(name)})
	}
	return st
}

func statusText(st admin.Status, width int) string {
	var text strings.Builder
	printStatus(textWrapper{&text, width}, st, false)
	return text.String()
}

func TestSevenServicesIn80Columns(t *testing.T) {
	text := statusText(sevenServices(), 80)
	checkWidth(t, text)
	if !strings.HasPrefix(text, "s2 is down; all 7 services are being served.") || strings.Count(text, "\n") > 24 {
		t.Errorf("want the verdict first, and at most 24 lines:\n%s", text)
	}
	for phrase, want := range map[string]int{"1/2 up": 7, "s2 (down)": 1, "note:": 1, "services shop, mirror, api,": 1} {
		if got := strings.Count(text, phrase); got != want {
			t.Errorf("%q occurs %d times, want %d:\n%s", phrase, got, want, text)
		}
	}
}

func TestProblemsComeBeforePermanentNotes(t *testing.T) {
	st := sevenServices()
	st.Findings = append(st.Findings, status.Finding{Kind: status.Frozen, Text: "service shop is frozen"})
	st.Protection[2].Gateway = status.Protection{Survives: status.SurvivalUnknown, Reason: "g2 has no link", Help: "ask g2"}
	text := statusText(st, 0)
	for _, want := range []string{
		"s2 is down; some clients are not being served. The notes below explain why.\n",
		"\n\nnote: service shop is frozen\nnote: service api may not survive the loss of the gateway: g2 has no link. To fix it: ask g2\n",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("want %q in:\n%s", want, text)
		}
	}
}

func TestMergeNotes(t *testing.T) {
	got := mergeNotes([]string{"service a: x", "other", "service a is y", "service b: x", "service b: z", "service c is y", "other"})
	want := []string{"services a, b: x", "other", "each of the services a, c is y", "service b: z"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
