package configs

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"sttcp/e2e/harness/golden"
	"sttcp/e2e/harness/lab/labtest"
)

// modeExamples has the keys of some services in each mode, separated by "; ". docs/design/dataplane.md shows the first example.
var modeExamples = [len(Modes)][]string{
	ModeForward:      {"legs: 1", "protocol: http; session: {replay: off}"},
	ModeMoveOnDrain:  {"legs: 1; protocol: redis", "protocol: http; session: {on_failure: close}"},
	ModeMove:         {"legs: 1; protocol: smtp", "legs: 1; protocol: redis; session: {on_failure: move}"},
	ModeResume:       {"protocol: http", "protocol: http; tls: {cert: /c, key: /k}", "legs: 1; session: {replay: nothing, framing: http}"},
	ModeMirror:       {"legs: 2", "protocol: telnet", "accept_proxy: true"},
	ModeMirrorJoin:   {"legs: 2; protocol: smtp", "legs: 2; protocol: http; session: {on_failure: close}"},
	ModeMirrorResume: {"legs: 2; protocol: http"},
	ModeStateful:     {"stateful: true", "stateful: true; protocol: http", "stateful: true; serialize: true"},
	ModeFTP:          {"legs: 1; protocol: ftp"},
	ModeMirrorFTP:    {"legs: 2; protocol: ftp"},
	ModeSSH:          {"legs: 1; ssh: {host_keys: [/key]}"},
	ModeMirrorSSH:    {"legs: 2; ssh: {host_keys: [/key]}", "stateful: true; ssh: {host_keys: [/key]}", "boundary: turn; ssh: {host_keys: [/key]}"},
}

func TestModeOfService(t *testing.T) {
	for mode, examples := range modeExamples {
		for _, keys := range examples {
			s := service(t, strings.Split(keys, "; ")...)
			equal(t, keys, s.Mode(), Mode(mode))
		}
	}
}

func TestUnusedKeys(t *testing.T) {
	for keys, want := range map[string]string{
		"legs: 1; compare: {mask: [a]}":                   "compare: has no effect in mode forward",
		"legs: 1; lag: {hold: 1m}":                        "lag.hold: has no effect in mode forward",
		"protocol: http; lag: {hold: 2s}":                 "lag.hold: has no effect in mode resume",
		"protocol: http; lag: {hold: 0s}":                 "lag.hold: has no effect in mode resume",
		"protocol: smtp; legs: 1; boundary: turn":         "boundary: has no effect in mode move",
		"legs: 1; ssh: {host_keys: [/k]}; boundary: turn": "boundary: has no effect in mode ssh",
		"ssh: {host_keys: [/k]}; boundary: http":          "boundary: http is not possible with ssh",
		"serialize_timeout: 1s":                           "serialize_timeout: has no effect in mode mirror",
		"stateful: true; balance: source":                 "balance: has no effect in mode stateful",
		"stateful: true; allbackups: true":                "allbackups: has no effect in mode stateful",
		"stateful: true; on_marked_up: none":              "on_marked_up: has no effect in mode stateful",
	} {
		_, err := Parse("f.yaml", []byte(svcWith(strings.Split(keys, "; ")...)), HostChecks{})
		got := fmt.Sprint(err)
		if !strings.Contains(got, want) || !strings.Contains(got, "; remove it") || strings.Contains(got, "\n") {
			t.Errorf("%s: got %s, want only %s", keys, got, want)
		}
	}
}

// An operator knows that a server cannot bear empty connections, but need not know which modes would open them.
func TestEachModeAcceptsWatch(t *testing.T) {
	for _, examples := range modeExamples {
		keys := append(strings.Split(examples[0], "; "), "health: {watch: false}")
		equal(t, examples[0], parse(t, svcWith(keys...)).VirtualIPs[0].Services[0].Health.Watch, false)
	}
}

// The output of `check --effective` must not have a key that the mode refuses.
func TestWriteEachMode(t *testing.T) {
	before, _, _ := strings.Cut(base, "      - name: web")
	for mode, examples := range modeExamples {
		var out strings.Builder
		labtest.Must(t, parse(t, svcWith(strings.Split(examples[0], "; ")...)).WriteServices(&out))
		read := parse(t, before+"      "+strings.ReplaceAll(out.String(), "\n", "\n      "))
		equal(t, examples[0], read.VirtualIPs[0].Services[0].Mode(), Mode(mode))
	}
}

// TestModesPage checks the table of modes in docs/design/dataplane.md. With STTCP_UPDATE=1 it writes the table.
func TestModesPage(t *testing.T) {
	golden.Block(t, "../docs/design/dataplane.md", "| mode |", modesTable())
}

func modesTable() string {
	row := func(cells ...string) string { return "| " + strings.Join(cells, " | ") + " |\n" }
	code := func(words ...string) string { return "`" + strings.Join(words, "`, `") + "`" }
	yes := map[bool]string{true: "yes"}
	heads := []string{
		"mode", "example", "writes go to", "daemon moves on drain", "daemon moves on failure", "daemon retries reads",
		"replaces a lost backup", "mirrors files", "refused keys",
	}
	table := row(heads...) + strings.Repeat("|---", len(heads)) + "|\n"
	for mode, does := range Modes {
		example := strings.Split(modeExamples[mode][0], "; ")
		refused := slices.Sorted(maps.Keys(unusedKeys(Mode(mode))))
		table += row(code(does.Name), code(example...), string(does.WritesTo), yes[does.MovesOnDrain], yes[does.MovesOnFailure],
			yes[does.RetriesReads], yes[does.ReplacesBackup], yes[does.MirrorsFiles], code(refused...))
	}
	return table
}
