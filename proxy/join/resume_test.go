package join

import (
	"regexp"
	"strings"
	"testing"
)

func TestMatchHead(t *testing.T) {
	masks := []*regexp.Regexp{regexp.MustCompile(`Date:(?P<masked>[^\r]*)\r`)}
	lines := strings.NewReplacer("|", "\r\n")
	for _, c := range []struct {
		name, client, server string
		want                 match
	}{
		{"masked", "200|Date: 9||", "200|Date: 10||body", equal},
		{"another field", "200|ETag: 1||", "200|ETag: 2||", differing},
		{"more to come", "200|Date: 9||", "200|Date: 1", incomplete},
		{"more to come after an interim response", "103||200|Date: 9||", "103||200|Date: 1", incomplete},
		{"no interim response", "103||200||", "200||", differing},
		{"a later request", "200|Keep-Alive: max=7|Connection: Keep-Alive|A: b||", "200|Keep-Alive: max=100|Connection: Keep-Alive|A: b||", equal},
		{"the last request", "200|Connection: close|A: b||", "200|Keep-Alive: max=100|Connection: Keep-Alive|A: b||", equal},
		{"only one server closes", "200|Connection: close|Content-Length: 1||", "200|Content-Length: 1||", equal},
		{"the same in the last line", "200|A: b||", "200|A: b|connection: close||", equal},
		{"a field behind these", "200|Connection: close|A: b||", "200|A: c||", differing},
		{"a field that begins alike", "200|Connection-Id: 1||", "200|Connection-Id: 2||", differing},
	} {
		client, server := lines.Replace(c.client), lines.Replace(c.server)
		_, n, got := matchHead([]byte(client), []byte(server), masks)
		if got != c.want || got == equal && n != len(strings.TrimSuffix(server, "body")) {
			t.Errorf("%s: the result is %v after %d bytes, want %v", c.name, got, n, c.want)
		}
	}
}
