package configs

import (
	"fmt"
	"strings"
	"testing"
)

func TestSessionInForce(t *testing.T) {
	for keys, want := range map[string]string{
		"protocol: auto":                               "off  0 ",
		"protocol: telnet":                             "off  0 ",
		"protocol: smtp, session: {replay: off}":       "off  0 ",
		"protocol: http":                               "nothing http 65536 move",
		"protocol: imap, session: {limit: 2000}":       "login imap 2000 close",
		"session: {replay: login, framing: redis}":     "login redis 65536 close",
		"protocol: redis, session: {on_failure: move}": "login redis 65536 move",
	} {
		x := parse(t, base+"      - {name: b, listen: 10.8.0.1, ports: [80], "+answered(keys)+", "+two+"}\n").VirtualIPs[0].Services[1].Session
		equal(t, keys, fmt.Sprintf("%s %s %d %s", x.Replay, x.Framing, x.Limit, x.OnFailure), want)
	}
}

func TestSessionErrors(t *testing.T) {
	for keys, want := range map[string]string{
		"session: {first: 1}":                                          "replay: is missing, and protocol: auto defines no session",
		"session: {replay: nothing}":                                   "framing: is missing",
		"session: {replay: off, limit: 2000}":                          "limit: has no meaning with replay: off",
		"session: {replay: nothing}, protocol: imap":                   "replay: nothing would not log a client of imap in",
		"session: {keep: [a]}, protocol: hl7":                          "replay: nothing contradicts first and keep",
		"session: {replay: login, first: 1}, protocol: http":           "replay: login has no meaning for HTTP",
		"session: {replay: login, framing: lines}":                     "replay: login needs the requests to replay",
		"session: {replay: nothing, framing: delimiter}":               "delimiter: give the 1 to 16 bytes",
		"session: {replay: nothing, framing: lines, delimiter: a}":     "delimiter: needs framing: delimiter",
		"session: {replay: nothing, framing: length}":                  "length: is missing",
		"session: {replay: nothing, framing: length, length: {}}":      "length.size: is missing",
		"session: {replay: nothing, framing: http, length: {size: 1}}": "length: needs framing: length",
		"session: {greeting: true}, protocol: http":                    "greeting: needs framing: lines, delimiter or length",
	} {
		if !strings.Contains(keys, "ports") {
			keys += ", ports: [7000]"
		}
		_, err := Parse("f.yaml", []byte(base+"      - {name: b, "+answered(keys)+", "+two+"}\n"), HostChecks{})
		if err == nil || !strings.Contains(err.Error(), "services[1].session."+want) {
			t.Errorf("%s: got %v, want %s", keys, err, want)
		}
	}
}

func TestWriteOwnFraming(t *testing.T) {
	c := parse(t, svcWith("protocol: tcp", "session: {replay: login, keep: [a], framing: length, length: {size: 2}, response_end: b}"))
	var out strings.Builder
	if err := c.WriteServices(&out); err != nil {
		t.Fatal(err)
	}
	before, _, _ := strings.Cut(base, "      - name: web")
	got := parse(t, before+"      "+strings.ReplaceAll(out.String(), "\n", "\n      "))
	equal(t, "session", got.VirtualIPs[0].Services[0].Session, c.VirtualIPs[0].Services[0].Session)
}
