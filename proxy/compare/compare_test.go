package compare

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
)

const page = "HTTP/1.1 200 OK\r\nDate: Sun, 20 Dec 2026 13:31:00 GMT\r\nContent-Length: 6\r\n\r\nhello\n"

// later is the same page with a Date header one second later.
var later = strings.Replace(page, ":00 GMT", ":01 GMT", 1)

func TestCompare(t *testing.T) {
	at := strings.Index
	for name, c := range map[string]struct {
		a, b     string
		mask     string
		complete bool
		want     Result
	}{
		"equal":                       {a: page, b: page, want: Result{Alike: len(page)}},
		"one is behind":               {a: page, b: page[:30], want: Result{Alike: 30}},
		"nothing yet":                 {a: page, want: Result{}},
		"another date":                {a: page, b: later, want: Result{Alike: len(page)}},
		"date of another length":      {a: page, b: strings.Replace(page, "Sun", "Sunday", 1), want: Result{Alike: at(page, ", 20"), Differ: true, Length: 52}},
		"another key of PostgreSQL":   {a: "K\x00\x00\x00\x0c\x00\x00\x1b\xe3_\xf8\x94\x11Z\x00\x00\x00\x05I", b: "K\x00\x00\x00\x0c\x00\x00\x1b\xe2\xc3\xbc\x181Z\x00\x00\x00\x05I", complete: true, want: Result{Alike: 19}},
		"key with the end of a line":  {a: "K\x00\x00\x00\x0c\x00\x00\n\xe3_", b: "K\x00\x00\x00\x0c\x00\x00\n\xe2\xc3", want: Result{Alike: 8}},
		"another text":                {a: page, b: strings.Replace(page, "hello", "hexxo", 1), want: Result{Alike: at(page, "llo"), Differ: true, Length: 2}},
		"line not complete":           {a: "id 12", b: "id 34", want: Result{}},
		"line not complete, no more":  {a: "id 12", b: "id 34", complete: true, want: Result{Alike: 3, Differ: true, Length: 2}},
		"mask over a part of a line":  {a: "id 12 x\n", b: "id 34 x\n", mask: `id \d+`, want: Result{Alike: 8}},
		"difference behind a mask":    {a: "id 12 x\n", b: "id 34 y\n", mask: `id \d+`, want: Result{Alike: 6, Differ: true, Length: 1}},
		"mask that matches in one":    {a: "id 12 x\n", b: "id ab x\n", mask: `id \d+`, want: Result{Alike: 3, Differ: true, Length: 2}},
		"mask over different lengths": {a: "id 1  x\n", b: "id 34 x\n", mask: `id \d+`, want: Result{Alike: 3, Differ: true, Length: 2}},
		"too long":                    {a: strings.Repeat("a", Limit) + "b", b: strings.Repeat("a", Limit) + "c", want: Result{Alike: Limit}},
		"long line":                   {a: strings.Repeat("a", Limit), b: strings.Repeat("a", Limit-1) + "b", want: Result{Alike: Limit - 1, Differ: true, Length: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			var masks []*regexp.Regexp
			if c.mask != "" {
				masks = append(masks, regexp.MustCompile(c.mask))
			}
			p := NewPair(masks, 0xfffffff0) // the sequence numbers wrap around within the answer
			p.Add(0, p.First(), []byte(c.a))
			p.Add(1, p.First(), []byte(c.b))
			if got := p.Compare(c.complete); got != c.want {
				t.Errorf("got %+v, want %+v", got, c.want)
			}
		})
	}
}

// TestAnyOrder adds overlapping and repeated packets in random order. More data must not change a difference
// that was found, nor reduce the number of equal bytes.
func TestAnyOrder(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 1))
		text := make([]byte, 1+r.IntN(Limit+3000))
		for i := range text {
			text[i] = "ab\n"[r.IntN(3)]
		}
		other := bytes.Clone(text)
		at := r.IntN(len(text))
		other[at]++
		p := NewPair(nil, 100)
		sent := [2][]byte{text, other}
		var last Result
		for _, round := range []int{0, 1} {
			for _, leg := range r.Perm(2) {
				for _, i := range r.Perm(len(text)/1000 + 1) {
					from, to := max(0, i*1000-r.IntN(1500)*(1-round)), min(len(text), i*1000+1000)
					p.Add(leg, 100+uint32(from), sent[leg][from:to])
					now := p.Compare(false)
					if now.Alike < last.Alike || last.Differ && now != last {
						t.Fatalf("seed %d: %+v after %+v", seed, now, last)
					}
					last = now
				}
			}
		}
		want := Result{Alike: at, Differ: true, Length: 1}
		if at >= Limit {
			want = Result{Alike: Limit}
		}
		if got := p.Compare(true); got != want {
			t.Errorf("seed %d: %d bytes that differ at %d: %+v", seed, len(text), at, got)
		}
	}
}

func TestPlace(t *testing.T) {
	for changed, want := range map[string]string{"Length: 6": ", in Content-Length", "hello": ""} {
		p := NewPair(nil, 0)
		p.Add(0, 0, []byte(page))
		p.Add(1, 0, []byte(strings.Replace(page, changed, changed[:len(changed)-1]+"x", 1)))
		want = fmt.Sprintf("1 bytes differ at offset %d of an answer%s", strings.Index(page, changed)+len(changed)-1, want)
		if _, got := p.Compare(true), p.Place(); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestHistory(t *testing.T) {
	var h History
	if _, known := h.Note(Result{Alike: 1}); known {
		t.Error("known after one answer")
	}
	if alike, known := h.Note(Result{Differ: true}); alike || !known {
		t.Errorf("after a difference: alike %v, known %v", alike, known)
	}
	for range trust - 1 {
		if alike, _ := h.Note(Result{}); alike {
			t.Fatal("a difference was forgotten too soon")
		}
	}
	if alike, known := h.Note(Result{}); !alike || !known {
		t.Errorf("after many alike answers: alike %v, known %v", alike, known)
	}
}
