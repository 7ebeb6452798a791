package configs

import (
	"fmt"
	"strings"
	"testing"
)

func TestQuestions(t *testing.T) {
	const legs, stateful, ssh = "legs: " + askLegs, "stateful: " + askStateful, "ssh: {host_keys: [/k]}"
	for keys, want := range map[string]string{
		"":                        legs,
		"stateful: false":         legs,
		"protocol: telnet":        legs,
		"protocol: ftp":           legs,
		ssh:                       legs,
		"legs: 2":                 stateful,
		"legs: 2; protocol: http": stateful,
		"legs: 2; " + ssh:         stateful,

		"legs: 1":                  "",
		"protocol: http":           "",
		"stateful: true":           "",
		"stateful: true; " + ssh:   "",
		"legs: 2; stateful: false": "",
		"legs: 2; protocol: ftp":   "",
	} {
		_, err := Parse("f.yaml", []byte(unanswered+"        "+strings.ReplaceAll(keys, "; ", "\n        ")+"\n"), HostChecks{})
		if want == "" && err != nil || want != "" && fmt.Sprint(err) != "f.yaml:6: "+svc0+"."+want {
			t.Errorf("%q: got %v, want %q", keys, err, want)
		}
	}
}

// The worker's stale marks need no majority, but a third server would miss every command.
func TestStatefulSSH(t *testing.T) {
	text := svcWith("stateful: true", "ssh: {host_keys: [/k]}", "boundary: turn") + "cluster: {voters: [g1, g2], secret_file: /k}\n"
	v := parse(t, text).VirtualIPs[0]
	equal(t, "needs a lease", v.HasStatefulService(), false)
	equal(t, "options", v.Services[0].SSHOptions(), SSHOptions{KeepsData: true})

	three := strings.Replace(text, "10.9.0.12}", "10.9.0.12}, {name: s3, address: 10.9.0.13}", 1)
	if _, err := Parse("f.yaml", []byte(three), HostChecks{}); !strings.Contains(fmt.Sprint(err), "needs exactly as many servers") {
		t.Errorf("with three servers: %v", err)
	}
}

func TestNoProfileHasTurns(t *testing.T) {
	for name, p := range profiles() {
		if p.Boundary == BoundaryTurn {
			t.Errorf("protocol %s lets the backup continue after a difference", name)
		}
	}
}
