package session

import (
	"encoding/binary"

	"sttcp/proxy/protocol/codec"
)

const (
	maxBacklog   = 1 << 20 // bytes
	summaryStart = 6       // bytes before a summary's text: its kind, its traits and the text's length
)

// summary is what a database's framer must still know of a request when its response arrives.
type summary struct {
	kind   byte
	traits byte
	text   []byte // empty for most requests
}

// backlog is the queue of the summaries of unanswered requests. It reuses one buffer, so a request costs no allocation.
type backlog struct {
	data  []byte
	start int // of the first summary in data
}

func (b *backlog) isEmpty() bool { return b.start == len(b.data) }

// push appends a copy of a summary. If the backlog is full, it ends the session and returns false.
func (b *backlog) push(s *Session, d summary) bool {
	if len(b.data)-b.start > maxBacklog {
		s.Abandon(tooManyRequests)
		return false
	}
	b.data = binary.BigEndian.AppendUint32(append(b.data, d.kind, d.traits), uint32(len(d.text)))
	b.data = append(b.data, d.text...)
	return true
}

// first returns the oldest summary, or one of kind 0. Its text is valid until the backlog changes.
func (b *backlog) first() summary { return summaryAt(b.data[b.start:]) }

// second returns the summary after the oldest one, or one of kind 0.
func (b *backlog) second() summary {
	if b.isEmpty() {
		return summary{}
	}
	return summaryAt(b.data[b.start+b.first().size():])
}

func (d summary) size() int { return summaryStart + len(d.text) }

// summaryAt returns the summary at the beginning of data, or one of kind 0 if there is no complete one.
func summaryAt(data []byte) summary {
	if len(data) < summaryStart {
		return summary{}
	}
	length := int(binary.BigEndian.Uint32(data[2:]))
	if length > len(data)-summaryStart {
		return summary{}
	}
	return summary{kind: data[0], traits: data[1], text: data[summaryStart:][:length]}
}

// removeFirst removes the oldest summary, if there is one.
func (b *backlog) removeFirst() {
	if !b.isEmpty() {
		b.advance(b.first().size())
	}
}

// advance zeroes and removes the first n bytes.
func (b *backlog) advance(n int) {
	clear(b.data[b.start:][:n])
	b.start += n
	switch {
	case b.isEmpty():
		b.data = emptied(b.data)
		b.start = 0
	case b.start > len(b.data)/2:
		rest := copy(b.data, b.data[b.start:])
		clear(b.data[rest:])
		b.data = b.data[:rest]
		b.start = 0
	}
}

func (b *backlog) wipe() { b.data, b.start = emptied(b.data), 0 }

func (b *backlog) transcode(c *codec.Codec) {
	b.data = b.data[b.start:]
	b.start = 0
	c.Bytes(&b.data)
	for rest := b.data; len(rest) > 0; {
		d := summaryAt(rest)
		if c.Require(d.kind != 0); d.kind == 0 {
			return
		}
		rest = rest[d.size():]
	}
}
