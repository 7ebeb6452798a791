package compare

import (
	"regexp"
	"strings"
	"testing"
)

func TestExcerpts(t *testing.T) {
	masks := []*regexp.Regexp{regexp.MustCompile(`id=\d+;`)}
	long := strings.Repeat(".", 2*sampleAfter)
	before, after := long[:sampleBefore], long[:sampleAfter-1]
	for name, c := range map[string]struct{ text, want [2]string }{
		"later line":       {[2]string{"hi\nat a\nend", "hi\nat b\n"}, [2]string{"at a\nend", "at b\n"}},
		"masked":           {[2]string{"id=1; a", "id=22; b"}, [2]string{"id=1; a", "id=22; b"}},
		"long line":        {[2]string{long + "a" + long, long + "b"}, [2]string{before + "a" + after, before + "b"}},
		"long masked line": {[2]string{long + "id=1; a", long + "id=22; b"}, [2]string{" a", " b"}},
		"no copy":          {text: [2]string{"equal", "eq"}},
	} {
		text := [2][]byte{[]byte(c.text[0]), []byte(c.text[1])}
		got := excerpts(text, UnderMasks(masks, text, [2]int{}, true))
		if [2]string{string(got[0]), string(got[1])} != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
