package compare

import (
	"bytes"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// unmark removes the marks from a text and returns their positions: ‹ is from, · is Masked and › is Equal. Without
// a mark, from is 0, Masked is from, and Equal is the end.
func unmark(marked string) (text []byte, from, masked, equal int) {
	masked, equal = -1, -1
	for _, r := range marked {
		switch r {
		case '‹':
			from = len(text)
		case '·':
			masked = len(text)
		case '›':
			equal = len(text)
		default:
			text = append(text, byte(r))
		}
	}
	if equal < 0 {
		equal = len(text)
	}
	return text, from, max(masked, from), equal
}

func TestUnderMasks(t *testing.T) {
	const (
		id      = `id=(?P<masked>\d*)`
		timings = `\((?P<masked>\d(?: \+ \d)*) secs\)`
	)
	long := strings.Repeat("x", maskReachAfter)
	many := func(text string) string { return strings.Repeat(text+long[:100], maxSearch/50) }
	for _, c := range []struct {
		name, mask, a, b  string
		complete, differs bool
	}{
		{name: "equal", mask: id, a: "id=1;", b: "id=1;"},
		{name: "one text ends", mask: id, a: "abc", b: "abc›def"},
		{name: "not masked", mask: id, a: "id=1;›a", b: "id=1;›b", differs: true},
		{name: "far into the text", mask: id, a: long + "id=1·;" + long + "›a", b: long + "id=2·;" + long + "›b", differs: true},
		{name: "whole match", mask: `\d+`, a: "a12·b", b: "a345·b"},
		{name: "longer", mask: id, a: "id=1·;x", b: "id=123·;x"},
		{name: "empty", mask: id, a: "id=·;x", b: "id=7·;x"},
		{name: "twice", mask: id, a: "id=1;id=22·;id=3;", b: "id=44;id=5·;id=3;"},
		{name: "two groups", mask: `(?P<masked>\d+)-(?P<masked>\d+)`, a: "1-22·;", b: "333-4·;"},
		{name: "context is compared", mask: `[ab]=(?P<masked>\d)`, a: "›a=1;", b: "›b=1;", differs: true},
		{name: "later context is compared", mask: `(?P<masked>\d)[ab]`, a: "1·›a;", b: "2·›b;", differs: true},
		{name: "other groups are context", mask: `(a|b)=(?P<masked>\d)`, a: "›a=1;", b: "›b=1;", differs: true},
		{name: "matches one text", mask: `id=\d+`, a: "id=›1;", b: "id=›x;", differs: true},
		{name: "beginnings do not correspond", mask: `ab|bc`, a: "ab›;;", b: "ab›c;", differs: true},
		{name: "other beginning", mask: `a.1|.2`, a: "ax›1;", b: "ax›2;", differs: true},
		{name: "from in masked text", mask: id, a: "id=12‹3·;", b: "id=12‹45·;"},
		{name: "from after the shorter text", mask: timings, a: "(1 ‹·secs).", b: "(1 ‹+ 2 ·secs)."},
		{name: "not repeated yet", mask: `a(,a)*`, a: "a,‹›b", b: "a,‹›a", complete: true, differs: true},
		{name: "bytes above 127", mask: `\xfe(?P<masked>.{2})\xff`, a: "éþÃ¤·ÿ;", b: "éþ¡b·ÿ;"},
		{name: "bytes are counted", mask: `=(?P<masked>.{2});`, a: "=›Ã¤b;", b: "=›ab;", differs: true},
		{name: "a mask in UTF-8", mask: `ä=(?P<masked>\d)`, a: "Ã¤=1·;", b: "Ã¤=2·;"},
		{name: "may grow", mask: id, a: "id=1›2", b: "id=1›3;", differs: true},
		{name: "silence does not end masked text", mask: id, a: "id=1›2", b: "id=1›3;", complete: true, differs: true},
		{name: "ends with the text", mask: `id=(?P<masked>\w+);`, a: "id=1·;", b: "id=22·;"},
		{name: "ends with one text", mask: `<[0-9]*>`, a: "<1>·", b: "<22>·›x"},
		{name: "fixed length", mask: `=(?P<masked>.{2})`, a: "=ab·", b: "=cd·"},
		{name: "greedy over its end", mask: `a.*;`, a: "a›1;", b: "a›2;", differs: true},
		{name: "silence after fixed text", mask: `a.*;`, a: "a1;·", b: "a2;·", complete: true},
		{name: "ends at a cut", mask: `a\w*;`, a: "a›1" + long[2:] + ";.", b: "a›2" + long[2:] + ";.", differs: true},
		{name: "longer than the reach", mask: `a\w*`, a: "a›1" + long + ";", b: "a›2" + long + ";", complete: true, differs: true},
		{name: "the same after another one", mask: `a\w*`, a: "a1·;a›1" + long + ";;", b: "a2·;a›2" + long + ";;", differs: true},
		{name: "in many searches", mask: id, a: many("id=1;") + "id=1·;›a", b: many("id=22;") + "id=2·;›b", differs: true},
		{name: "no line begins at a cut", mask: `(?m)^x+\d`, a: long[:maskReachBefore] + "‹›1;", b: long[:maskReachBefore] + "‹›2;", differs: true},
	} {
		var text [2][]byte
		var from [2]int
		want := MaskedComparison{Differs: c.differs}
		for i, marked := range []string{c.a, c.b} {
			text[i], from[i], want.Masked[i], want.Equal[i] = unmark(marked)
		}
		masks := []*regexp.Regexp{regexp.MustCompile("unrelated"), regexp.MustCompile(c.mask)}
		if got := UnderMasks(masks, text, from, c.complete); got != want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, want)
		}
	}
}

// finalMatches have a match that reaches the end of the text.
var finalMatches = []struct {
	mask, text string
	isFinal    bool
}{
	{`\x0110=(?P<masked>\d{3})\x01`, "8=FIX\x0110=123\x01", true},
	{`id=(?P<masked>\w+);`, "id=1;id=2;", true},
	{`<[0-9]*>`, "<<12>", true},
	{`\d{3}`, "123", true},
	{`\d{1,3}`, "123", true},
	{`a.*?;`, "a1;", true},
	{`a.*\n`, "a1\n", true},
	{`a;|a;b`, "a;", true},
	{`a;b??`, "a;", true},
	{`(?i)ab`, "AB", true},
	{`(?m)^a\n^`, "a\na\n", true},
	{`\ba\b;`, "a;", true},
	{`a;|;b+`, "a;", true},
	{`a;|`, "ba;", true},
	{`\xfe.\xff`, "\xfe\xc3\xff", true},
	{`ä.`, "ää", true},
	{`\d+`, "12", false},
	{`\d{1,3}`, "12", false},
	{`a.*;`, "a1;", false},
	{`a;$`, "a;", false},
	{`(?m)a;$`, "a;", false},
	{`a\b`, "a", false},
	{`;\B`, ";", false},
	{`a;b|a;`, "a;", false},
	{`a;b?`, "a;", false},
	{`(a;)+`, "a;", false},
	{`(?P<masked>a)$|a`, "a", false},
	{`<.*>|id=\d;`, "<id=1;", false},
	{`<(?:.*>)?|id=\d;`, "<id=1;", false},
	{`ä.`, "ä\xc3", false},
}

func TestFinalMatches(t *testing.T) {
	for _, c := range finalMatches {
		mask, text := regexp.MustCompile(c.mask), []byte(c.text)
		if matches := findAll(mask, text); len(matches) == 0 || matches[len(matches)-1][1] != len(text) {
			t.Errorf("%s does not match the end of %q", mask, text)
		}
		if got := programOf(mask).endsWithFinalMatch(text); got != c.isFinal {
			t.Errorf("%s in %q: final is %t, want %t", mask, text, got, c.isFinal)
		}
	}
}

// staysTheSame reports whether the matches in a text are the same when more bytes follow. An empty match at the end covers
// no difference, and is left out.
func staysTheSame(mask *regexp.Regexp, text, more []byte) bool {
	beginsLater := func(match []int) bool { return match[0] >= len(text) }
	early := slices.DeleteFunc(findAll(mask, text), beginsLater)
	late := slices.DeleteFunc(findAll(mask, slices.Concat(text, more)), beginsLater)
	return slices.EqualFunc(early, late, slices.Equal)
}

// FuzzFinalMatches checks that no continuation changes a match that has counted early.
func FuzzFinalMatches(f *testing.F) {
	for _, c := range finalMatches {
		f.Add(c.mask, []byte(c.text), []byte("b;>"))
	}
	f.Fuzz(func(t *testing.T, expr string, text, more []byte) {
		mask, err := regexp.Compile(expr)
		if err == nil && programOf(mask).endsWithFinalMatch(text) && !staysTheSame(mask, text, more) {
			t.Errorf("%s is final in %q, but %q changes its matches", mask, text, more)
		}
	})
}

// randomMask returns a pattern with at most depth levels of operators.
func randomMask(random *rand.Rand, depth int) string {
	oneOf := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	if depth == 0 {
		return oneOf("a", "a", "b", ";", ";", ".", `\w`, `[^;]`, `\n`, "ä", "", `\b`, `\B`, "^", "$", "(?m:^)", "(?m:$)")
	}
	first := randomMask(random, depth-1)
	if random.IntN(3) == 0 {
		return "(" + first + ")" + oneOf("", "*", "+", "?", "*?", "+?", "??", "{1,2}")
	}
	return "(?:" + first + oneOf("", "", "|") + randomMask(random, random.IntN(depth)) + ")"
}

// TestNoContinuationChangesFinalMatch tries random masks and texts with each continuation of up to two bytes.
func TestNoContinuationChangesFinalMatch(t *testing.T) {
	const alphabet = "ab;\nä"
	random, finals := rand.New(rand.NewPCG(1, 2)), 0
	var continuations [][]byte
	for _, first := range []byte(alphabet) {
		continuations = append(continuations, []byte{first})
		for _, second := range []byte(alphabet) {
			continuations = append(continuations, []byte{first, second})
		}
	}
	for range 5000 {
		mask := regexp.MustCompile(randomMask(random, 1+random.IntN(4)))
		var text []byte
		for range 8 {
			text = append(text, alphabet[random.IntN(len(alphabet))])
			if !programOf(mask).endsWithFinalMatch(text) {
				continue
			}
			finals++
			for _, more := range continuations {
				if !staysTheSame(mask, text, more) {
					t.Fatalf("%s is final in %q, but %q changes its matches", mask, text, more)
				}
			}
		}
	}
	if finals < 1000 {
		t.Errorf("only %d matches were final", finals)
	}
}

// BenchmarkMaskAtTheEnd compares two short responses after a full context. Their masked text ends with the last byte, or, to
// show what that costs, one byte before it.
func BenchmarkMaskAtTheEnd(b *testing.B) {
	masks := []*regexp.Regexp{regexp.MustCompile(`\x0110=(?P<masked>\d{3})\x01`)}
	const message = "8=FIX.4.4\x019=65\x0135=8\x0149=SERVER\x0156=CLIENT\x0134=177\x0152=20260101-12:00:00\x0110="
	context := strings.Repeat(message+"000\x01", maskReachBefore/len(message))
	for name, tail := range map[string]string{"at the end": "", "before the end": "8"} {
		text := [2][]byte{[]byte(context + message + "123\x01" + tail), []byte(context + message + "456\x01" + tail)}
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if UnderMasks(masks, text, [2]int{len(context), len(context)}, false).Differs {
					b.Fatal("the texts differ")
				}
			}
		})
	}
}

func TestEqualTextsAllocateNothing(t *testing.T) {
	masks, text := []*regexp.Regexp{regexp.MustCompile("a")}, bytes.Repeat([]byte("a"), 1<<16)
	if n := testing.AllocsPerRun(10, func() { UnderMasks(masks, [2][]byte{text, text}, [2]int{}, false) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

// FuzzUnderMasks compares UnderMasks with the removal of masked text, and checks its positions with any mask.
func FuzzUnderMasks(f *testing.F) {
	f.Add([]byte("a<1>b<22>c"), []byte("a<333>b<>c"), `a(,a)*`, uint8(2), true)
	f.Add([]byte("a,b<1"), []byte("a,a,b<2>"), `(?P<masked>a*)(?P<masked>,?)`, uint8(0), false)
	number := regexp.MustCompile(`<(?P<masked>\d*)>`)
	f.Fuzz(func(t *testing.T, a, b []byte, expr string, context uint8, complete bool) {
		text, n := [2][]byte{a, b}, min(int(context), CommonPrefix(a, b))
		run := func(mask *regexp.Regexp) MaskedComparison {
			m := UnderMasks([]*regexp.Regexp{mask}, text, [2]int{n, n}, complete)
			if min(m.Masked[0], m.Masked[1]) < n || !bytes.Equal(a[m.Masked[0]:m.Equal[0]], b[m.Masked[1]:m.Equal[1]]) {
				t.Fatalf("%s: %+v is not equal after Masked", mask, m)
			}
			hasEnded := m.Equal[0] == len(a) || m.Equal[1] == len(b)
			if m.Differs == hasEnded || m.Differs && a[m.Equal[0]] == b[m.Equal[1]] {
				t.Fatalf("%s: %+v has stopped without a reason", mask, m)
			}
			return m
		}
		if mask, err := regexp.Compile(expr); err == nil {
			run(mask)
		}
		m := run(number)
		Place(a, m.Equal[0])
		strip := func(text []byte) string { return string(number.ReplaceAll(text, []byte("<>"))) }
		closed := func(side int) []byte { return append(bytes.Clone(text[side][:m.Equal[side]]), '>') }
		if strip(closed(0)) != strip(closed(1)) {
			t.Errorf("%+v covers text that is not masked", m)
		}
		isWithinReach := max(len(a), len(b)) < maskReachBefore
		if isWithinReach && strip(a) == strip(b) && m.Equal != [2]int{len(a), len(b)} {
			t.Errorf("%+v, but only masked text differs", m)
		}
	})
}

func TestPlaceNamesOnlyHeaders(t *testing.T) {
	for marked, want := range map[string]string{
		"HTTP/1.1 200 OK\r\nA: b\r\nSet-Cookie: s›ecret\r\n\r\n": ", in the header Set-Cookie",
		"endHTTP/1.1 200 OK\r\nETag: ›1":                         ", in the header ETag",
		"HTTP/1.1 200 OK\r\nA: b\r\n\r\nSecret: ›1\r\n":          "",
		"HTTP/1.1 ›200 OK\r\n":                                   "",
		"user\r\nSecret: ›1":                                     "",
		"":                                                       "",
	} {
		text, _, _, at := unmark(marked)
		if got := Place(text, at); got != want {
			t.Errorf("%q: got %q, want %q", marked, got, want)
		}
	}
}
