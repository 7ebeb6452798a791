package session

import (
	"encoding/binary"

	"sttcp/proxy/protocol/codec"
)

const (
	maxBacklog   = 1 << 20 // bytes
	summaryStart = 6       // bytes before a summary's text: its kind, its traits and the text's length
)

// requestSummary is what a database framer remembers about a request until its response arrives.
type requestSummary struct {
	kind   byte
	traits byte
	text   []byte // empty for most requests
}

// pendingRequests is the queue of the summaries of unanswered requests. It reuses one buffer, to avoid an allocation per request.
type pendingRequests struct {
	data  []byte
	start int // offset of the first summary in data
}

func (r *pendingRequests) isEmpty() bool { return r.start == len(r.data) }

// push appends a copy of a summary. If the backlog is full, it abandons the session and returns false.
func (r *pendingRequests) push(s *Session, d requestSummary) bool {
	if len(r.data)-r.start > maxBacklog {
		s.Abandon(tooManyRequests)
		return false
	}
	r.data = binary.BigEndian.AppendUint32(append(r.data, d.kind, d.traits), uint32(len(d.text)))
	r.data = append(r.data, d.text...)
	return true
}

// first returns the oldest summary, or a zero summary if there is none. Its text is valid until the backlog changes.
func (r *pendingRequests) first() requestSummary { return summaryAt(r.data[r.start:]) }

// second returns the summary after the oldest one, or a zero summary if there is none.
func (r *pendingRequests) second() requestSummary {
	if r.isEmpty() {
		return requestSummary{}
	}
	return summaryAt(r.data[r.start+r.first().size():])
}

func (s requestSummary) size() int { return summaryStart + len(s.text) }

// summaryAt returns the summary at the beginning of data, or a zero summary if data is incomplete.
func summaryAt(data []byte) requestSummary {
	if len(data) < summaryStart {
		return requestSummary{}
	}
	length := int(binary.BigEndian.Uint32(data[2:]))
	if length > len(data)-summaryStart {
		return requestSummary{}
	}
	return requestSummary{kind: data[0], traits: data[1], text: data[summaryStart:][:length]}
}

// removeFirst removes the oldest summary, if there is one.
func (r *pendingRequests) removeFirst() {
	if !r.isEmpty() {
		r.advance(r.first().size())
	}
}

// advance zeroes and removes the first n bytes.
func (r *pendingRequests) advance(n int) {
	clear(r.data[r.start:][:n])
	r.start += n
	switch {
	case r.isEmpty():
		r.data = emptied(r.data)
		r.start = 0
	case r.start > len(r.data)/2:
		rest := copy(r.data, r.data[r.start:])
		clear(r.data[rest:])
		r.data = r.data[:rest]
		r.start = 0
	}
}

func (r *pendingRequests) wipe() { r.data, r.start = emptied(r.data), 0 }

func (r *pendingRequests) transcode(c *codec.Codec) {
	r.data = r.data[r.start:]
	r.start = 0
	c.Bytes(&r.data)
	for rest := r.data; len(rest) > 0; {
		d := summaryAt(rest)
		if c.Require(d.kind != 0); d.kind == 0 {
			return
		}
		rest = rest[d.size():]
	}
}
