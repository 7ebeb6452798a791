package session

import (
	"fmt"

	"sttcp/proxy/protocol"
	"sttcp/proxy/protocol/codec"
)

// This file keeps the layout of each chunked response in flight, so that a server which cuts other chunks can resume the response.

// beginLayout runs after the head of a final response.
func (f *httpFramer) beginLayout(s *Session) {
	mayResume := s.rules.rechunks && f.responses.InChunks() && !f.responses.InEventStream()
	if x := f.flight.answering(); mayResume && x != nil && x.safety == safe {
		x.Layout = &protocol.ChunkLayout{}
	}
}

// readBody reads the next bytes of a response's body.
func (f *httpFramer) readBody(data []byte) (n int, ended bool) {
	if x := f.flight.answering(); x != nil && x.Layout != nil && f.responses.InChunks() {
		return f.responses.ReadChunks(data, x.Layout), false
	}
	return f.responses.ReadPart(&f.requests, data)
}

// exchanges returns the exchanges in flight, if the session keeps them.
func (s *Session) exchanges() []OpenExchange {
	if f := s.Flight(); f != nil {
		return f.Open
	}
	return nil
}

// LayoutSize returns the part of Size that the layouts of chunked responses take.
func (s *Session) LayoutSize() (size int) {
	for _, x := range s.exchanges() {
		size += x.Layout.Size()
	}
	return size
}

// DropLayouts frees the layouts. Only a server that cuts the same chunks can then resume these responses.
func (s *Session) DropLayouts() {
	for i := range s.exchanges() {
		s.exchanges()[i].Layout = nil
	}
}

// LacksLayout reports whether the client is receiving a chunked response whose layout is no longer known.
func (s *Session) LacksLayout() bool {
	f, isHTTP := s.framer.(*httpFramer)
	if !isHTTP || !s.rules.rechunks || !f.responses.InChunks() {
		return false
	}
	x := f.flight.answering()
	return x != nil && x.Layout == nil
}

// MarshalLayouts serializes the layouts, which Marshal omits because they can be large. It returns nil if there are none.
func (s *Session) MarshalLayouts() []byte {
	if s.LayoutSize() == 0 {
		return nil
	}
	return codec.Encode(s.transcodeLayouts)
}

// UnmarshalLayouts adds the output of MarshalLayouts to a session that Unmarshal has restored.
func (s *Session) UnmarshalLayouts(b []byte) error {
	if len(b) == 0 || !s.rules.rechunks {
		return nil
	}
	if err := codec.Decode(b, s.transcodeLayouts); err != nil {
		return fmt.Errorf("read the sizes of chunks: %w", err)
	}
	return nil
}

func (s *Session) transcodeLayouts(c *codec.Codec) {
	for i := range s.exchanges() {
		x := &s.exchanges()[i]
		hasLayout := x.Layout != nil
		if c.Bool(&hasLayout); !hasLayout {
			continue
		}
		if x.Layout == nil {
			x.Layout = &protocol.ChunkLayout{}
		}
		x.Layout.Transcode(c)
	}
}
