package configs

import (
	"strings"
	"testing"
)

func TestRequestLogNote(t *testing.T) {
	for keys, want := range map[string]string{
		"protocol: http":                         "",
		"protocol: tcp":                          "does not have protocol: http",
		"protocol: http\nsession: {replay: off}": "does not follow",
	} {
		c := parse(t, svcWith(strings.Split(keys, "\n")...))
		for _, s := range c.Services() {
			equal(t, keys+", without the log", c.RequestLogNote(s), "")
			c.Log.Requests = true
			if got := c.RequestLogNote(s); !strings.Contains(got, want) || want == "" && got != "" {
				t.Errorf("%s: got %q, want %q", keys, got, want)
			}
		}
	}
}
