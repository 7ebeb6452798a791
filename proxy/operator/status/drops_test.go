package status

import (
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sttcp/proxy/support/clientnet"
)

func TestDrops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		dropped := map[string]uint64{"queue_full": 5}
		drops := NewDropMonitor(slog.New(slog.NewTextHandler(&log, nil)), dropped, FullQueue, TakenPort)
		expect := func(when string, findings, lines int) {
			t.Helper()
			drops.Update(dropped)
			if got := drops.Findings(); len(got) != findings || strings.Count(log.String(), "\n") != lines {
				t.Errorf("%s: want %d findings and %d lines, got %v and:\n%s", when, findings, lines, got, &log)
			}
		}
		expect("drops of the former daemon", 0, 0)
		dropped["queue_full"]++
		expect("a new drop", 1, 1)
		time.Sleep(clientnet.ShownFor)
		expect("some seconds later", 0, 1)
		dropped["queue_full"]++
		expect("another drop in the same minute", 1, 1)
		time.Sleep(clientnet.LoggedEvery)
		dropped["queue_full"]++
		dropped["port_taken"]++
		expect("two kinds in the next minute", 2, 3)
	})
}

func TestKindsAreExplained(t *testing.T) {
	text, err := os.ReadFile("../../../docs/MONITORING.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "## Warnings\n")
	section, _, _ = strings.Cut(section, "\n#")
	for kind := range kindDefinitions {
		if !strings.Contains(section, "`"+string(kind)+"`") {
			t.Errorf("the section Warnings of docs/MONITORING.md does not explain %s", kind)
		}
	}
}
