package resume

import (
	"regexp"
	"strings"
	"testing"
)

func TestMatchHead(t *testing.T) {
	type match struct{ isEqual, differs bool }
	equal, differing, incomplete := match{isEqual: true}, match{differs: true}, match{}
	masks := []*regexp.Regexp{regexp.MustCompile(`Date:(?P<masked>[^\r]*)\r`), regexp.MustCompile(`ETag: "m(?P<masked>\d)"`)}
	lines := strings.NewReplacer("|", "\r\n")
	for _, c := range []struct {
		name, client, server string
		want                 match
	}{
		{"masked", "200|Date: 9||", "200|Date: 10||body", equal},
		{"another field", "200|ETag: 1||", "200|ETag: 2||", differing},
		{"Expires beside a strong ETag", `HTTP/1.1 200|ETag: "1"|Expires: 9||`, `HTTP/1.1 200|Age: 1|ETag: "1"|Expires: 10||body`, equal},
		{"the same after an interim response", `103||200|ETag: "1"|Expires: 9||`, `103||200|ETag: "1"|Expires: 10||body`, equal},
		{"a strong ETag, and more to come", `200|ETag: "1"||`, `200|ETag: "1"|`, incomplete},
		{"a strong ETag in half a head", `200|ETag: "1"|Age: 1|`, `200|ETag: "1"|Age: 2||`, differing},
		{"a token beside Last-Modified", "200|Last-Modified: 1|Token: a||", "200|Last-Modified: 1|Token: b||", differing},
		{"a token beside a weak ETag", `200|ETag: W/"1"|Token: a||`, `200|ETag: W/"1"|Token: b||`, differing},
		{"a token beside an ETag without quotes", "200|ETag: 1|Token: a||", "200|ETag: 1|Token: b||", differing},
		{"a token beside a masked ETag", `200|ETag: "m1"|Token: a||`, `200|ETag: "m2"|Token: b||`, differing},
		{"a token after an interim response's ETag", `103|ETag: "1"||200|Token: a||`, `103|ETag: "1"||200|Token: b||`, differing},
		{"only a masked ETag", `200|ETag: "m1"|Connection: close|Date: 9||`, `200|ETag: "m2"|Date: 10||body`, equal},
		{"equal heads with a weak ETag", `200|ETag: W/"1"|Date: 9||`, `200|ETag: W/"1"|Date: 10||body`, equal},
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
		n, isEqual, difference := matchHead([]byte(client), []byte(server), masks)
		got := match{isEqual: isEqual, differs: difference != ""}
		if got != c.want || got == equal && n != len(strings.TrimSuffix(server, "body")) {
			t.Errorf("%s: the result is %+v after %d bytes, want %+v", c.name, got, n, c.want)
		}
	}
}

func TestDifferenceIsNamed(t *testing.T) {
	lines := strings.NewReplacer("|", "\r\n")
	for _, c := range []struct{ client, server, want string }{
		{"200|Expires: 9||", "200|Expires: 10||", "header Expires"},
		{"200|A: b||", "200|X-Cache: hit|A: b||", "header X-Cache"},
		{"200|X-Cache: hit|A: b||", "200|A: b||", "header X-Cache"},
		{`200|ETag: "1"||`, `404|ETag: "1"||`, "status"},
		{`200|ETag: "1"||`, `200|ETag: "1"|Content-Encoding: gzip||`, "header Content-Encoding"},
		{`200|ETag: "1"|Age: 1|Set-Cookie: a||`, `200|ETag: "1"|Age: 2|Set-Cookie: b||`, "header Set-Cookie"},
	} {
		client, server := lines.Replace("HTTP/1.1 "+c.client), lines.Replace("HTTP/1.1 "+c.server)
		if _, _, got := matchHead([]byte(client), []byte(server), nil); got != c.want {
			t.Errorf("%s and %s differ in %q, want %q", c.client, c.server, got, c.want)
		}
	}
}

// FuzzMatchHead checks that a match ends within the server's bytes, because the caller cuts them there, and names no difference.
func FuzzMatchHead(f *testing.F) {
	const head = "HTTP/1.1 100 Continue\r\n\r\n" +
		"HTTP/1.1 200 OK\r\nDate: a\r\nETag: \"x\"\r\nConnection: close\r\nContent-Length: 1\r\n\r\n"
	masks := []*regexp.Regexp{regexp.MustCompile(`(?i)\nDate: (?P<masked>[^\r\n]*)\r\n`)}
	f.Add([]byte(head), []byte(head+"a"))
	f.Add([]byte(head[:len(head)/2]), []byte(head))
	f.Fuzz(func(t *testing.T, received, server []byte) {
		n, isEqual, difference := matchHead(received, server, masks)
		if isEqual && (n < 0 || n > len(server) || difference != "") {
			t.Errorf("%d of %d bytes match, with the difference %q", n, len(server), difference)
		}
	})
}
