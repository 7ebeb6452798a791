package session

import (
	"bytes"
	"hash/crc32"
	"math"

	"sttcp/proxy/protocol/codec"
)

// The bytes that the journal keeps of the last response, and of each earlier one.
const (
	lastResponseSize = 4096
	promptSize       = 32
)

// recorder is the framer for `replay: all`. It knows no protocol, and treats everything that the client sends between two
// responses as one request.
type recorder struct {
	request  []byte // what the client has sent since the last byte of a response
	unseen   int    // bytes of the response that were skipped since the last one that was read
	answered bool   // the last bytes came from the servers

	checksum uint32 // of all responses, unless hasGap
	hasGap   bool
}

// AddToChecksum returns the checksum of a stream with further bytes. That of an empty stream is 0.
func AddToChecksum(checksum uint32, data []byte) uint32 {
	return crc32.Update(checksum, crc32.IEEETable, data)
}

// HasResponses reports whether the client of a session with replay: all has got exactly the bytes with this checksum.
func (s *Session) HasResponses(checksum uint32) bool {
	f, isRecorded := s.framer.(*recorder)
	return isRecorded && !f.hasGap && f.checksum == checksum
}

func newRecorder(*Rules) framer { return &recorder{} }

func (f *recorder) read(s *Session, d Direction, data []byte) int {
	f.answered = d == Responses
	switch {
	case d == Responses:
		f.readResponse(s, data)
	case f.unseen > 0: // the end of the response
		s.Abandon(missedBytes)
	case s.journal.size+len(f.request)+len(data) > s.rules.config.Limit:
		s.Abandon(journalFull)
	default:
		f.request = append(f.request, data...)
	}
	return len(data)
}

func (f *recorder) readResponse(s *Session, data []byte) {
	f.checksum = AddToChecksum(f.checksum, data)
	if len(f.request) > 0 || len(s.journal.exchanges) == 0 {
		if len(s.journal.exchanges) > 0 {
			setLastResponse(s, bytes.Clone(prompt(lastExchange(s).Response)))
		}
		s.record("", Exchange{Request: f.request})
		f.wipe()
		f.request = nil
	}
	if s.forbidden == "" {
		last := lastExchange(s)
		last.Length += f.unseen + len(data)
		before := last.Response
		if f.unseen > 0 {
			before = nil
		}
		f.unseen = 0
		setLastResponse(s, tail(append(before, tail(data, lastResponseSize)...), lastResponseSize))
	}
	if s.forbidden != "" {
		s.Abandon(journalFull)
	}
}

func lastExchange(s *Session) *Exchange { return &s.journal.exchanges[len(s.journal.exchanges)-1] }

func setLastResponse(s *Session, response []byte) {
	last := lastExchange(s)
	growth := len(response) - len(last.Response)
	last.Response = response
	s.grow(growth)
}

// prompt returns the end of a response's last line.
func prompt(response []byte) []byte {
	response = tail(response, promptSize)
	return response[bytes.LastIndexByte(response[:max(len(response)-1, 0)], '\n')+1:]
}

func (f *recorder) opaque(Direction) int { return 0 }

func (f *recorder) skip(_ *Session, _ Direction, n int) {
	f.unseen += n
	f.hasGap = true
}

func (f *recorder) activity() Activity {
	return Unframed
}

func (f *recorder) position() Position {
	if f.answered && f.unseen == 0 {
		return AtBoundary
	}
	return AwaitsResponse
}

func (f *recorder) obstacle() Obstacle { return "" }

func (f *recorder) size() int { return cap(f.request) }

func (f *recorder) wipe() { clear(f.request) }

func (f *recorder) transcode(c *codec.Codec) {
	c.Bytes(&f.request)
	c.Int(&f.unseen)
	c.Bool(&f.answered)
	codec.Number(c, &f.checksum, math.MaxUint32)
	c.Bool(&f.hasGap)
}
