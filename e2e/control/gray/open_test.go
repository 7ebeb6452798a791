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
var openFaults = map[string]map[service][]rule{
	// A busy stateful server counts as dead.
	"one server stops for long": {stateful: {notRestored}},
	"all servers stop for long": {stateful: {notRestored}},
	"one server is busy":        {stateful: {notRestored}},
	"all servers are busy":      {stateful: {notRestored}},
	// Not in every run. When this fault is corrected, also remove isRace from the row.
	"clients overload the servers": {stateful: {notRestored}},

	// A stateful server that works becomes stale.
	"checks of one server are lost":      {stateful: {notRestored}},
	"checks of all servers are lost":     {stateful: {notRestored}},
	"one server closes idle connections": {stateful: {notRestored}},
}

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
		case isListed && !r.isRace:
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
