package resume

import (
	"regexp"
	"strings"
	"testing"
)

// matchAll calls matchHeads until all of the client's heads have matched, as CatchUp does. The first round ends after cut bytes.
func matchAll(heads, server []byte, cut int, masks []*regexp.Regexp) (n int, isEqual bool, difference string) {
	for done := 0; done < len(heads); {
		if done >= cut {
			cut = len(heads)
		}
		part, used, difference := matchHeads(heads[:cut], done, server[n:], masks)
		if len(part)+used == 0 {
			return 0, false, difference
		}
		done, n = done+len(part), n+used
	}
	return n, true, ""
}

func TestMatchHead(t *testing.T) {
	type match struct{ isEqual, differs bool }
	equal, differing, incomplete := match{isEqual: true}, match{differs: true}, match{}
	masks := []*regexp.Regexp{regexp.MustCompile(`Date:(?P<masked>[^\r]*)\r`), regexp.MustCompile(`ETag: "m(?P<masked>\d)"`)}
	lines := strings.NewReplacer("|", "\r\n", "@", "HTTP/1.1 ")
	for _, c := range []struct {
		name, client, server string
		want                 match
	}{
		{"masked", "200|Date: 9||", "200|Date: 10||body", equal},
		{"another field", "200|ETag: 1||", "200|ETag: 2||", differing},
		{"Expires beside a strong ETag", `HTTP/1.1 200|ETag: "1"|Expires: 9||`, `HTTP/1.1 200|Age: 1|ETag: "1"|Expires: 10||body`, equal},
		{"the same after an interim response", `@103||200|ETag: "1"|Expires: 9||`, `@103||200|ETag: "1"|Expires: 10||body`, equal},
		{"a strong ETag, and more to come", `200|ETag: "1"||`, `200|ETag: "1"|`, incomplete},
		{"a strong ETag in half a head", `200|ETag: "1"|Age: 1|`, `200|ETag: "1"|Age: 2||`, differing},
		{"a token beside Last-Modified", "200|Last-Modified: 1|Token: a||", "200|Last-Modified: 1|Token: b||", differing},
		{"a token beside a weak ETag", `200|ETag: W/"1"|Token: a||`, `200|ETag: W/"1"|Token: b||`, differing},
		{"a token beside an ETag without quotes", "200|ETag: 1|Token: a||", "200|ETag: 1|Token: b||", differing},
		{"a token beside a masked ETag", `200|ETag: "m1"|Token: a||`, `200|ETag: "m2"|Token: b||`, differing},
		{"a token after an interim response's ETag", `@103|ETag: "1"||200|Token: a||`, `@103|ETag: "1"||200|Token: b||`, differing},
		{"only a masked ETag", `200|ETag: "m1"|Connection: close|Date: 9||`, `200|ETag: "m2"|Date: 10||body`, equal},
		{"equal heads with a weak ETag", `200|ETag: W/"1"|Date: 9||`, `200|ETag: W/"1"|Date: 10||body`, equal},
		{"more to come", "200|Date: 9||", "200|Date: 1", incomplete},
		{"more to come after an interim response", "@103||200|Date: 9||", "@103||200|Date: 1", incomplete},
		{"only the client has an interim response", "@103|Link: a||@200||", "@200||body", equal},
		{"only the server sends two", "@200||", "@100||@103|Link: a||@200||body", equal},
		{"interim responses differ", "@103|Link: a||@200||", "@103|Link: b||@200||body", equal},
		{"the client has only an interim response", "@103||", "", equal},
		{"half an interim response", "@103||@103|Link: b", "@103||@103|Link: b", equal},
		{"half a head after the server's interim response", "@200|A: b", "@103||@200|A: b", equal},
		{"half an interim response, which the server lacks", "@103|Li", "@200||", differing},
		{"an upgrade is no interim response", "@200||", "@101||@200||", differing},
		{"Apache's offer of HTTP/2", "200|A: b||", "200|Upgrade: h2,h2c|Connection: Upgrade|A: b||", equal},
		{"the same in half a head", "200|A: b|C", "200|Upgrade: h2,h2c|Connection: Upgrade|A: b|C", equal},
		{"a field that Connection names", "200|X-Hop: 1|Connection: close, x-hop||", "200|Connection: X-Hop|X-Hop: 2||", equal},
		{"it names the length", "200|Connection: Content-Length|Content-Length: 1||", "200|Connection: Content-Length|Content-Length: 2||", differing},
		{"only one body has chunks", "200|Transfer-Encoding: chunked||", "200||", differing},
		{"a later request", "200|Keep-Alive: max=7|Connection: Keep-Alive|A: b||", "200|Keep-Alive: max=100|Connection: Keep-Alive|A: b||", equal},
		{"the last request", "200|Connection: close|A: b||", "200|Keep-Alive: max=100|Connection: Keep-Alive|A: b||", equal},
		{"only one server closes", "200|Connection: close|Content-Length: 1||", "200|Content-Length: 1||", equal},
		{"the same in the last line", "200|A: b||", "200|A: b|connection: close||", equal},
		{"a field behind these", "200|Connection: close|A: b||", "200|A: c||", differing},
		{"a field that begins alike", "200|Connection-Id: 1||", "200|Connection-Id: 2||", differing},
	} {
		client, server := lines.Replace(c.client), lines.Replace(c.server)
		n, isEqual, difference := matchAll([]byte(client), []byte(server), 0, masks)
		got := match{isEqual: isEqual, differs: difference != ""}
		if got != c.want || got == equal && n != len(strings.TrimSuffix(server, "body")) {
			t.Errorf("%s: the result is %+v after %d bytes, want %+v", c.name, got, n, c.want)
		}
	}
}

// During a drain, a round can end anywhere in the heads.
func TestRoundEndsWithinHeads(t *testing.T) {
	const heads = "HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\nHTTP/1.1 200 OK\r\nA: b\r\n\r\n"
	for cut := range len(heads) {
		if n, isEqual, difference := matchAll([]byte(heads), []byte(heads+"body"), cut, nil); !isEqual || n != len(heads) {
			t.Errorf("cut at %d: %d bytes match, and the difference is %q", cut, n, difference)
		}
	}
}

func TestMayBeFeed(t *testing.T) {
	for heads, want := range map[string]bool{
		"@200||": true, "@103|ETag: 1||@200||": true, "@103||": false, "@200|": false,
		"@200|Content-Length: 1||": false, `@200|ETag: W/"1"||`: false, "@200|Last-Modified: 1||": false,
	} {
		if got := mayBeFeed([]byte(strings.NewReplacer("|", "\r\n", "@", "HTTP/1.1 ").Replace(heads))); got != want {
			t.Errorf("%s: the result is %v", heads, got)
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
		n, isEqual, difference := matchAll(received, server, len(received)/2, masks)
		if isEqual && (n < 0 || n > len(server) || difference != "") {
			t.Errorf("%d of %d bytes match, with the difference %q", n, len(server), difference)
		}
	})
}
