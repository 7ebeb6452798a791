package servers

import (
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

// Each event goes through all reports, so the thousands of a dying program must not pile up. Another problem still counts.
func TestReportsAreBounded(t *testing.T) {
	names := []string{"s1", "s2"}
	now := time.Unix(1e9, 0)
	services := groupOf(names, configs.Service{Name: "db", Legs: 2, Stateful: true})
	g, _ := New(services, newDecisions(services), StartupState{}, now)
	for slot := range uint32(10 * maxReports) {
		g.Step(now, LegProblemReported{Problem: HasEnded, Conn: conn.ID{Slot: slot}})
	}
	g.Step(now, LegProblemReported{Problem: IsSilent})
	if n := len(g.reports.pending[0][0]); n != maxReports+1 {
		t.Errorf("%d reports are kept, want %d", n, maxReports+1)
	}
}
