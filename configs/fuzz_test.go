package configs

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

var errorLine = regexp.MustCompile(`^fuzz\.yaml:[1-9][0-9]*: [^\n]+$`)

// FuzzLoad checks that Parse returns either a complete configuration or errors of one line each,
// and never panics.
func FuzzLoad(f *testing.F) {
	files, err := filepath.Glob("examples/*.yaml")
	if err != nil {
		f.Fatal(err)
	}
	for _, file := range append(files, "testdata/errors") {
		data, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		c, err := Parse("fuzz.yaml", data, HostChecks{})
		if err == nil {
			for _, s := range c.Services() {
				if len(s.Ports) == 0 || s.Legs > len(s.Servers) || s.Stateful && len(s.Servers) != s.Legs || s.Lag.Limit <= 0 {
					t.Errorf("service %+v", s)
				}
			}
			return
		}
		var all Errors
		if !errors.As(err, &all) || slices.ContainsFunc(all, func(s string) bool { return !errorLine.MatchString(s) }) {
			t.Errorf("bad error %q", err)
		}
	})
}
