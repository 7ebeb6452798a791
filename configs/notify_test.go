package configs

import (
	"fmt"
	"strings"
	"testing"
)

// The notify command must be a program of this host, and may differ between nodes.
func TestNotifyCommand(t *testing.T) {
	const file = `{node: {name: g1}, virtual_ips: [{name: front, notify: {command: %s}, addresses: [{address: 10.9.0.100, interface: lo}],
  services: [{name: web, ports: [80], legs: 1, servers: [{name: s1, address: 10.9.0.11}]}]}]}`
	hashes := map[string]bool{}
	for command, want := range map[string]string{
		"[/bin/sh, -c, 7]": "",
		"[/bin/true]":      "",
		"[]":               "notify.command: is empty",
		"/bin/true":        "expected a list, such as [/bin/true]",
		"[true]":           "is not an absolute path",
		"[/bin/sh -c x]":   "correct the path",
		"[/etc/passwd]":    "make the file executable",
	} {
		c, err := Parse("f.yaml", fmt.Appendf(nil, file, command), HostChecks{Files: true})
		if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %q", command, err, want)
		}
		if err == nil {
			hashes[c.Hash()] = true
		}
	}
	if len(hashes) != 1 {
		t.Errorf("%d different hashes", len(hashes))
	}
}
