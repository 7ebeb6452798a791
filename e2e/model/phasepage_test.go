//go:build cgo

package model

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sttcp/e2e/harness/golden"
	"sttcp/proxy/types/conn"
)

// TestPhasesPage checks the tables and the diagram of the phases in docs/design/dataplane.md. With STTCP_UPDATE=1 it writes them.
func TestPhasesPage(t *testing.T) {
	const path = "../../docs/design/dataplane.md"
	diagram, causes := "stateDiagram-v2\n", "| from | to | cause |\n|---|---|---|\n"
	for _, each := range transitions {
		diagram += fmt.Sprintf("    %v --> %v\n", each.from, each.to)
		causes += fmt.Sprintf("| %v | %v | %s |\n", each.from, each.to, each.cause)
	}
	golden.Block(t, path, "| phase | meaning |", phasesTable(t))
	golden.Block(t, path, "stateDiagram-v2", diagram)
	golden.Block(t, path, "| from | to | cause |", causes)
}

// phasesTable takes each phase's meaning from conn.h, and its handler from step_phase().
func phasesTable(t *testing.T) string {
	core := readCore(t)
	table := "| phase | meaning | handler | modes |\n|---|---|---|---|\n"
	for value, constant := range constantsOf(core["conn.h"], "phase") {
		meaning := regexp.MustCompile(constant + `, +/\* (.*) \*/`).FindStringSubmatch(core["conn.h"])
		handler := regexp.MustCompile(`case ` + constant + `:\s+return (\w+)`).FindStringSubmatch(core["handlers.h"])
		if meaning == nil || handler == nil {
			t.Fatalf("%s lacks a comment in conn.h, or a case in step_phase()", constant)
		}
		phase := conn.Phase(value)
		table += fmt.Sprintf("| %v | %s | `%s` | %s |\n", phase, meaning[1], handler[1], modesWith(phase))
	}
	return table
}

func modesWith(phase conn.Phase) string {
	if phase == conn.PhaseNew || slices.Contains(commonPhases, phase) {
		return "all"
	}
	var names []string
	for _, mode := range planeModes() {
		if slices.Contains(phasesOf(mode), phase) {
			names = append(names, "`"+mode.String()+"`")
		}
	}
	return strings.Join(names, ", ")
}
