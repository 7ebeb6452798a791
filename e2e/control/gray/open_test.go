package gray

import (
	"errors"
	"slices"
	"testing"

	"sttcp/e2e/lab/labtest"
	"sttcp/e2e/rig/content"
)

// openFaults has the rules that the gateway still breaks, by row and service. The test expects exactly these failures.
// docs/FAILURES.md describes them for operators.
var openFaults = map[string]map[service][]rule{}

// compareWithOpenFaults fails the test unless the broken rules are exactly the listed rules.
func compareWithOpenFaults(t labtest.T, r row, svc service, v verdict) {
	for name, evidence := range v {
		isBroken := evidence != nil
		isListed := slices.Contains(openFaults[r.name][svc], name)
		switch {
		case errors.Is(evidence, content.ErrWrong):
			t.Errorf("%s: %v", svc.name, evidence)
		case isBroken && isListed:
			t.Logf("%s: open fault: %s: %v", svc.name, name, evidence)
		case isBroken:
			t.Errorf("%s: %s: %v", svc.name, name, evidence)
		case isListed:
			t.Errorf("%s: the open fault %q no longer fails: remove it from the list, and from docs/FAILURES.md", svc.name, name)
		}
	}
}

func TestOpenFaultsHaveRows(t *testing.T) {
	for name := range openFaults {
		if !slices.ContainsFunc(rows, func(r row) bool { return r.name == name }) {
			t.Errorf("no row is called %q", name)
		}
	}
}
