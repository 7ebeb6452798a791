package configs

import (
	"strings"
	"testing"
)

// modeExamples has the keys of some services in each mode, separated by "; ". docs/design/core.md shows the first example.
var modeExamples = [len(Modes)][]string{
	ModeForward:      {"legs: 1", "protocol: http; session: {replay: off}"},
	ModeMoveOnDrain:  {"legs: 1; protocol: redis", "protocol: http; session: {on_failure: close}"},
	ModeMove:         {"legs: 1; protocol: smtp", "legs: 1; protocol: redis; session: {on_failure: move}"},
	ModeResume:       {"protocol: http", "protocol: http; tls: {cert: /c, key: /k}", "legs: 1; session: {replay: nothing, framing: http}"},
	ModeMirror:       {"legs: 2", "protocol: telnet", "accept_proxy: true"},
	ModeMirrorJoin:   {"legs: 2; protocol: smtp", "session: {replay: all}", "legs: 2; protocol: http; session: {on_failure: close}"},
	ModeMirrorResume: {"legs: 2; protocol: http"},
	ModeStateful:     {"stateful: true", "stateful: true; protocol: http", "stateful: true; serialize: true"},
	ModeFTP:          {"legs: 1; protocol: ftp"},
	ModeMirrorFTP:    {"legs: 2; protocol: ftp"},
	ModeSSH:          {"legs: 1; ssh: {host_keys: [/key]}"},
	ModeMirrorSSH:    {"legs: 2; ssh: {host_keys: [/key]}"},
}

func TestModeOfService(t *testing.T) {
	for mode, examples := range modeExamples {
		for _, keys := range examples {
			s := service(t, strings.Split(keys, "; ")...)
			equal(t, keys, s.Mode(), Mode(mode))
		}
	}
}
