// Package compare finds out whether two servers give the same answer.
//
// The plane copies the beginning of both answers to the gateway's process. A Pair gets these copies in any
// order, and returns how many bytes at the beginning are equal. A History summarises the results for all
// answers of a service. The package does no I/O.
package compare

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
)

// Limit is the number of bytes of an answer that are compared. Later bytes count as equal.
const Limit = 16 << 10

// natural matches text that can differ although both servers work correctly.
var natural = []*regexp.Regexp{
	// HTTP: the time in the Date header.
	regexp.MustCompile(`(?mi)^date: [^\r\n]*`),
	// PostgreSQL: BackendKeyData, a process number and a secret key, before ReadyForQuery.
	regexp.MustCompile(`(?s)K\x00\x00\x00\x0c.{0,8}?(?:Z\x00\x00\x00\x05I|$)`),
}

// Pair compares the answers of two servers to one request. Sequence numbers are those that the client sees.
type Pair struct {
	masks  []*regexp.Regexp
	first  uint32 // sequence number of the first byte
	answer [2]answer
	result Result
}

// Result is the result of a comparison so far.
type Result struct {
	Alike  int  // number of bytes at the beginning that are equal
	Differ bool // the byte after these differs
	Length int  // valid if Differ: number of bytes from the first difference to the last one
}

// NewPair returns a pair for the answer that begins at sequence number first. If a regular expression in masks
// matches text at the same place in both answers, this text counts as equal.
func NewPair(masks []*regexp.Regexp, first uint32) *Pair {
	return &Pair{masks: slices.Concat(natural, masks), first: first}
}

// First returns the sequence number of the answers' first byte.
func (p *Pair) First() uint32 { return p.first }

// Add adds data from the server of a leg (0 or 1), which begin at sequence number seq.
func (p *Pair) Add(leg int, seq uint32, data []byte) {
	at := int(int32(seq - p.first))
	if at < 0 {
		data = data[min(-at, len(data)):]
		at = 0
	}
	if at < Limit {
		p.answer[leg].add(at, data[:min(len(data), Limit-at)])
	}
}

// Compare compares the data that both servers have sent so far. It ignores a difference in an incomplete line
// unless complete is true, because a mask may match when the rest of the line arrives.
func (p *Pair) Compare(complete bool) Result {
	a, b := p.answer[0].prefix(), p.answer[1].prefix()
	n := min(len(a), len(b))
	if p.result.Differ || n <= p.result.Alike {
		return p.result
	}
	a, b = a[:n], b[:n]
	if bytes.Equal(a[p.result.Alike:], b[p.result.Alike:]) {
		p.result.Alike = n
		return p.result
	}
	if !complete && n < Limit {
		n = endOfLines(a, b)
	}
	from, to := p.differences(a[:n], b[:n])
	if from == to {
		p.result.Alike = max(p.result.Alike, n)
		return p.result
	}
	p.result = Result{Alike: max(p.result.Alike, from), Differ: true, Length: to - from}
	return p.result
}

// header matches the beginning of a line of an HTTP header.
var header = regexp.MustCompile(`^[A-Za-z-]+:`)

// Place describes where the first difference is, as text for operators. It contains no data except the name of an
// HTTP header.
func (p *Pair) Place() string {
	a, at := p.answer[0].data, p.result.Alike
	place := fmt.Sprintf("%d bytes differ at offset %d of an answer", p.result.Length, at)
	if name := header.Find(a[bytes.LastIndexByte(a[:at], '\n')+1:]); name != nil && bytes.HasPrefix(a, []byte("HTTP/")) {
		place += fmt.Sprintf(", in %s", bytes.TrimSuffix(name, []byte(":")))
	}
	return place
}

// endOfLines returns the length of the lines that are complete in both answers.
func endOfLines(a, b []byte) int {
	return min(bytes.LastIndexByte(a, '\n'), bytes.LastIndexByte(b, '\n')) + 1
}

// differences returns the range from the first to the last difference of two texts that have the same length.
// It ignores masked text.
func (p *Pair) differences(a, b []byte) (from, to int) {
	x, y := bytes.Clone(a), bytes.Clone(b)
	for _, mask := range p.masks {
		other := mask.FindAllIndex(b, -1)
		for _, span := range mask.FindAllIndex(a, -1) {
			if slices.ContainsFunc(other, func(o []int) bool { return slices.Equal(o, span) }) {
				clear(x[span[0]:span[1]])
				clear(y[span[0]:span[1]])
			}
		}
	}
	for to = len(x); to > 0 && x[to-1] == y[to-1]; to-- {
	}
	for from = 0; from < to && x[from] == y[from]; from++ {
	}
	return from, to
}

// answer contains the data that one server has sent so far.
type answer struct {
	data  []byte
	parts []span // ranges of data that have arrived, in ascending order and with gaps between them
}

type span struct{ from, to int }

func (a *answer) add(at int, data []byte) {
	s := span{at, at + len(data)}
	if missing := s.to - len(a.data); missing > 0 {
		a.data = append(a.data, make([]byte, missing)...)
	}
	copy(a.data[at:], data)
	apart := a.parts[:0]
	for _, p := range a.parts {
		if p.to < s.from || p.from > s.to {
			apart = append(apart, p)
			continue
		}
		s = span{min(s.from, p.from), max(s.to, p.to)}
	}
	a.parts = append(apart, s)
	slices.SortFunc(a.parts, func(x, y span) int { return x.from - y.from })
}

// prefix returns the data before the first gap.
func (a *answer) prefix() []byte {
	if len(a.parts) == 0 || a.parts[0].from > 0 {
		return nil
	}
	return a.data[:a.parts[0].to]
}
