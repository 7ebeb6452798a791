package configs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"golang.org/x/text/encoding/unicode"
)

// savedAs writes a private file and returns its path.
func savedAs(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// inUTF16 encodes a text as a Windows shell does. It writes the mark for a new file, but not when it appends.
func inUTF16(text string, hasMark bool) string {
	if hasMark {
		text = "\ufeff" + text
	}
	encoded, _ := unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM).NewEncoder().String(text) // the texts are valid
	return encoded
}

func manyServices(n int) string {
	var text strings.Builder
	text.WriteString("services:\n")
	for i := range n {
		fmt.Fprintf(&text, "  - name: a%d\n    ports: [%d]\n    legs: 1\n    servers: [{name: s1, address: 10.9.0.11}]\n", i, 1000+i)
	}
	return text.String()
}

func errorOf(text string) string {
	_, err := Parse("f.yaml", []byte(text), HostChecks{Files: true})
	return fmt.Sprint(err)
}

func TestFormsOfAConfiguration(t *testing.T) {
	const node = "node: {name: g1, run_dir: /run/münchen}\n"
	clean := node + manyServices(2)
	want, err := Parse("f.yaml", []byte(clean), HostChecks{})
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"mark":                 "\ufeff" + clean,
		"joined with marks":    "\ufeff" + node + "\ufeff" + manyServices(2),
		"UTF-16":               inUTF16(strings.ReplaceAll(clean, "\n", "\r\n"), true),
		"no final newline":     strings.TrimSpace(clean),
		"trailing blanks":      strings.ReplaceAll(clean, "\n", " \t\n"),
		"Latin-1 in a comment": "# M\xfcnchen \xa0\n" + clean,
		"odd space in comment": clean + "drain: 30s # 30\u00a0s\u00a0\n",
		"False":                clean + "    stateful: False\n",
		"marks of a document":  "---\n" + clean + "...\n# the end\n",
	} {
		got, err := Parse("f.yaml", []byte(text), HostChecks{})
		if err != nil || !reflect.DeepEqual(got.Node, want.Node) || !reflect.DeepEqual(got.VirtualIPs, want.VirtualIPs) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
		if address, _, _ := (&File{Text: []byte(text)}).FindAdmin(); address != "/run/münchen/admin.sock" {
			t.Errorf("%s: the admin socket is %q", name, address)
		}
	}
}

func TestRefusedFormsNameLineAndCause(t *testing.T) {
	one, long := manyServices(1), manyServices(300)
	for text, want := range map[string]string{
		" drain: 1s\n" + one:                                           ":2: not valid YAML: the document has ended before this line",
		"{drain: 1s}\n" + one:                                          ":2: not valid YAML: the document has ended before this line",
		one + "...\ndrain: 1s\n":                                       ":7: the file contains a second document",
		one + "---\nlog: {}\nlog: {}\n":                                ":6: the file contains a second document",
		one + "---\nlog:\n\tlevel: debug\n":                            ":8: not valid YAML",
		one + inUTF16("drain: 1s\n", false):                            ":1: it contains NUL bytes",
		one + "\u00a0\u00a0\u00a0\u00a0maxconn: 1\n":                   ":6: the line has a non-breaking or invisible space (U+00A0)",
		one + "node:\n  state_dir: /var/lib/sttcp\u00a0":               ":7: the line has a non-breaking or invisible space (U+00A0)",
		one + "    health: {send: \"a\",\u00a0expect: b}\n":            ":6: the line has a non-breaking or invisible space (U+00A0)",
		one + "    health: {expect: 'M\xfcnchen'}\n":                   ":6: the line has a byte that is not UTF-8",
		one + "    health: {expect: Bonjour\u00a0!}\n":                 "<nil>",
		one + "    health: {expect: '\u00a0\ufffd'}\n":                 "<nil>",
		one + "    protocol: HTTP\n":                                   "write it in lower case: http",
		one + "drain: {{ drain }}\n":                                   ":6: expected a word as the key",
		long + "\tmaxconn: 1\n" + long:                                 ":1202: not valid YAML",
		long + "   maxconn: 1\n# a\n# b\n" + long:                      ":1202: not valid YAML",
		long + "drain: '1s\n" + long + long + long:                     ":1202: not valid YAML",
		long + "drain: '1s\n" + long + "log: 'a'\n":                    ":1202: not valid YAML",
		one + "drain: \"1s\nlog:\n  level: \"info\"\n  format: json\n": ":6: not valid YAML",
		long + "drain: 1\x01s\n" + long:                                ":1202: not valid YAML: control characters",
		one + "    health: {send: x, expect: login:}\n":                "put a value that ends with a colon in quotes",
		"drain: '1s\n" + long + long + long:                            ":1: not valid YAML",
		long + "log: {level: info,\n  format: json\n" + one:            ":1202: not valid YAML",
	} {
		if got := errorOf(text); !strings.Contains(got, want) {
			t.Errorf("%q gives %q, want %q", text[max(0, len(text)-80):], got, want)
		}
	}
}

func TestMerges(t *testing.T) {
	c, err := Parse("f.yaml", []byte(`services:
  - &a {name: a, ports: [1], legs: 1, maxconn: 1, servers: [{name: s1, address: 10.9.0.11}]}
  - &b {<<: *a, name: b, ports: [2], maxconn: 2}
  - {name: c, <<: [*b, *a], ports: [3]}`), HostChecks{})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, s := range c.Services() {
		got = append(got, fmt.Sprint(s.Name, s.Ports, s.MaxConn, len(s.Servers)))
	}
	equal(t, "services", strings.Join(got, ", "), "a[1] 1 1, b[2] 2 1, c[3] 2 1")
}

func TestNoErrorRepeatsAPassword(t *testing.T) {
	const vip = "virtual_ips: [{name: v, addresses: [{address: 10.9.0.100, interface: lo}], notify: {command: %s},\n" +
		"  services: [{name: b, ports: [1], legs: 1, servers: [{name: s1, address: 10.9.0.11}]}]}]"
	one := manyServices(1)
	for _, text := range []string{
		one + "    health: {send: *sesame}",
		one + "    health: {send: !!int sesame, colour: red}",
		one + "    health: {send: {{ sesame }}}",
		one + "    health: {expect: 'AUTH sesame('}",
		one + "    health: {expect: '(sesame)?'}",
		one + "    health: {http: {path: 'healthz?token=sesame'}}",
		one + "    health: {http: {host: 'http://admin:sesame@example.org/'}}",
		one + "    health:\n      interval: 1s\n        AUTH sesame",
		one + "    health: {send:AUTH sesame}",
		one + "    protocol: redis://:sesame@10.9.0.11",
		fmt.Sprintf(vip, "curl -u admin:sesame"),
		fmt.Sprintf(vip, "[curl -u admin:sesame]"),
		fmt.Sprintf(vip, "[/bin/curl -u admin:sesame]"),
		"OS_PASSWORD=sesame\n",
	} {
		if got := errorOf(text); !strings.HasPrefix(got, "f.yaml:") || strings.Contains(got, "sesame") {
			t.Errorf("%q gives %q", text, got)
		}
	}
}

func TestFilesOfTheWrongKindOrSize(t *testing.T) {
	dir := t.TempDir()
	pipe := filepath.Join(dir, "pipe")
	if err := unix.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	tooLarge := savedAs(t, strings.Repeat("#", MaxFileSize+1))
	for path, want := range map[string]error{dir: unix.EISDIR, pipe: errPipe, "/dev/zero": errTooLarge, tooLarge: errTooLarge} {
		_, textErr := ReadText(path)
		_, secretErr := ReadSecrets(path)
		tokenErr := new(ruleChecker).token(path)
		for _, err := range []error{textErr, secretErr, tokenErr} {
			if !errors.Is(err, want) || !strings.Contains(err.Error(), path) {
				t.Errorf("%s: %v, want %v", path, err, want)
			}
		}
	}
	if _, err := loadWithFlags(t, "/dev/zero"); !errors.Is(err, errTooLarge) {
		t.Errorf("an endless configuration: %v", err)
	}
	go os.WriteFile(pipe, []byte(manyServices(1)), 0o600) // the load fails if this does
	if _, err := loadWithFlags(t, pipe); err != nil {
		t.Errorf("a configuration from a pipe: %v", err)
	}
}

// TestCostOfAWrongFileIsLinear measures allocated bytes, which do not depend on the machine's load.
func TestCostOfAWrongFileIsLinear(t *testing.T) {
	cost := func(text string) uint64 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		errorOf(text)
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	for name, file := range map[string]func(n int) string{
		"one key":    func(n int) string { return strings.Repeat("a: 1\n", n) },
		"open quote": func(n int) string { return manyServices(n) + "drain: '1s\n" + manyServices(n) },
		"early tab":  func(n int) string { return manyServices(n/2) + "\tdrain: 1s\n" + manyServices(n) },
		"one server": func(n int) string {
			return "services: [{name: a, ports: [1], servers: [" + strings.Repeat("{name: s, address: 10.9.0.11},", n) + "]}]"
		},
	} {
		if small, large := cost(file(100)), cost(file(800)); large > 16*small {
			t.Errorf("%s: %d bytes, but %d for a file of 8 times the size", name, small, large)
		}
	}
	bomb := "a0: &a0 [x, x]\n"
	for i := range 60 {
		bomb += fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}
	if got := errorOf(bomb); !strings.Contains(got, "too many values") {
		t.Errorf("aliases of aliases: %s", got)
	}
	const service = "services:\n- &a {name: a, ports: [1], legs: 1, servers: [{name: s, address: 10.9.0.11}], session: {keep: [&k '%s'%s]}}\n"
	if few, many := cost(fmt.Sprintf(service, "a", "")), cost(fmt.Sprintf(service, "a", "")+strings.Repeat("- *a\n", 5000)); many > 1000*few {
		t.Errorf("%d bytes for one service, but %d to refuse 5,000", few, many)
	}
	large := strings.Repeat("a{999}", 20)
	if once, often := cost(fmt.Sprintf(service, large, "")), cost(fmt.Sprintf(service, large, strings.Repeat(", *k", 100))); often > 10*once {
		t.Errorf("%d bytes for a regular expression, but %d with 100 aliases", once, often)
	}
	equal(t, "errors", strings.Count(errorOf(strings.Repeat("a: 1\n", 3*maxErrors)), "already defined"), maxErrors)
}
