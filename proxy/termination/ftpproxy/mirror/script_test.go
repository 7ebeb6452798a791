package mirror

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"sttcp/e2e/harness/golden"
	"sttcp/proxy/termination/ftpproxy/wire"
)

// TestScripts runs testdata/writes.txt, whose first lines explain its form. STTCP_UPDATE=1 renews the expected steps.
func TestScripts(t *testing.T) {
	golden.Scripts(t)
	datadriven.RunTest(t, "testdata/writes.txt", func(t *testing.T, d *datadriven.TestData) string {
		w := Write{User: "alice", IsMirrored: !d.HasArg("one-leg"), LagLimit: 20 * time.Millisecond}
		d.MaybeScanArgs(t, "in", &w.Directory)
		lines := strings.Split(d.Input, "\n")
		for command := range strings.SplitSeq(lines[0], "; ") {
			w.Prefix, w.Command = w.Command, wire.ParseCommand(command)
		}
		s := script{events: lines[1:], up: []uint16{1, 2}, stamps: map[string]uint64{}}
		if !w.IsMirrored {
			s.up = s.up[:1]
		}
		reply := w.Run(s.do)
		if len(s.events) > 0 {
			t.Errorf("%s: no step has met %q", d.Pos, s.events)
		}
		return s.trace.String() + "client: " + cmp.Or(string(reply), "lost")
	})
}

type script struct {
	events []string
	up     []uint16
	stamps map[string]uint64
	trace  strings.Builder
}

var usualReplies = map[StepKind]string{Prepare: "200", Enter: "250", Ask: "250", Open: "150", Finish: "226", Size: "213 9", Digest: "213 abc"}

func (s *script) do(step Step) (stepResult StepResult) {
	locks := step.Exclusive
	for _, shared := range step.Shared {
		locks = append(locks, "("+shared+")")
	}
	if step.Action == Lock && len(locks) == 0 {
		return stepResult
	}
	name := strings.TrimSpace(string(step.Action) + " " + strings.TrimSpace(step.Text+" "+strings.Join(locks, ", ")))
	event := ""
	if len(s.events) > 0 {
		if at, what, _ := strings.Cut(s.events[0], ": "); strings.HasPrefix(name, at) {
			event, s.events = what, s.events[1:]
		}
	}
	if step.Action == Stamp {
		return StepResult{Stamp: s.stamps[step.Text]}
	}
	s.trace.WriteString(name)
	if step.Servers != nil {
		fmt.Fprint(&s.trace, " ", step.Servers)
	} else {
		step.Servers = s.up
	}
	s.trace.WriteString(strings.TrimSuffix(": "+event, ": ") + "\n")
	replies := []string{usualReplies[step.Action], usualReplies[step.Action]}
	switch event {
	case "":
	case "overlaps":
		s.stamps["a"]++
	case "renamed":
		s.stamps[renameStamp("a")]++
	case "silent":
		stepResult.HasFailed, stepResult.WasSilent = true, true
	case "fails":
		stepResult.HasFailed = true
	case "dismissed":
		stepResult.IsDismissed = true
		replies = []string{"", ""}
	case "slow":
		stepResult.Took = time.Minute
	default:
		replies = strings.Split(strings.ReplaceAll(event, "lost", ""), " | ")
	}
	for i, server := range step.Servers {
		stepResult.Responses = append(stepResult.Responses, Response{server, wire.Reply(replies[i])})
	}
	return stepResult
}

func TestDownload(t *testing.T) {
	for name, c := range map[string]struct {
		hold    int
		servers []string // each is lost at its end, apart from the last
		want    string
	}{
		"the next server continues":          {0, []string{"abc", "abcdef"}, "abcdef"},
		"it is lost while it repeats":        {0, []string{"abc", "x", "abcdef"}, "abcdef"},
		"it has another file":                {0, []string{"abc", "axcdef"}, "abc<reset>"},
		"it has a shorter file":              {0, []string{"abc", "ab"}, "abc<reset>"},
		"a short listing is replaced":        {4, []string{"abc", "xyz"}, "xyz"},
		"a long listing must be the same":    {2, []string{"abc", "xyz"}, "abc<reset>"},
		"a long listing replaces a held one": {2, []string{"a", "vwxyz"}, "vwxyz"},
	} {
		if got := download(&Download{Hold: c.hold}, c.servers); got != c.want {
			t.Errorf("%s: the client gets %q, want %q", name, got, c.want)
		}
	}
}

func download(d *Download, servers []string) (got string) {
	for _, file := range servers {
		d.Restart()
		for piece := range slices.Chunk([]byte(file), 2) {
			data, ok := d.Add(piece)
			if !ok {
				return got + "<reset>"
			}
			got += string(data)
		}
	}
	if rest, ok := d.Finish(); ok {
		return got + string(rest)
	}
	return got + "<reset>"
}
