package world

import (
	"fmt"
	"slices"
	"strings"

	"sttcp/e2e/harness/rig"
)

// RequestLog is the key that turns the request log on.
const RequestLog = "log: {requests: true}"

// WantRequests waits until the request log has exactly as many lines about a connection as wanted. Each line must have the
// KEY=VALUE pairs of its counterpart; "KEY=" means that the key is absent. It returns the fields of the lines.
func (w *World) WantRequests(service string, c *rig.Conn, want ...string) (all []map[string]string) {
	w.Helper()
	var lines []string
	w.Until("the lines of the request log", func() error {
		mark := fmt.Sprintf("msg=request service=%s client=%v ", service, c.LocalAddr())
		lines = slices.DeleteFunc(slices.Collect(strings.Lines(w.Gateway.Log())), func(line string) bool {
			return !strings.Contains(line, mark) || !strings.HasSuffix(line, "\n")
		})
		if len(lines) != len(want) {
			return fmt.Errorf("got %q, want %q", lines, want)
		}
		return nil
	})
	for i, line := range lines {
		fields := map[string]string{}
		for pair := range strings.FieldsSeq(line) {
			key, value, _ := strings.Cut(pair, "=")
			fields[key] = value
		}
		for pair := range strings.FieldsSeq(want[i]) {
			if key, value, _ := strings.Cut(pair, "="); fields[key] != value {
				w.Errorf("want %s in: %s", pair, line)
			}
		}
		all = append(all, fields)
	}
	return all
}
