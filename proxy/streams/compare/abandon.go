package compare

import (
	"fmt"

	"sttcp/proxy/protocol"
	"sttcp/proxy/types/conn"
)

// This file handles the case in which the servers of a stateful service stop at different offsets because their client
// disconnected or stopped reading. During a download, that is harmless. If a write was in progress or pending, however, the
// server that got further may have changed more data.

const (
	// maxInput is how many bytes of the open requests a connection keeps. Web servers limit a header to this size.
	maxInput = 8 << 10
	// minDownload is the minimum number of bytes by which a response must exceed its request to be considered a download.
	minDownload = 1 << 10
)

// unansweredInput is what a client has sent since the last time that all its requests were answered.
type unansweredInput struct {
	beginning   []byte // at most maxInput bytes; empty if the daemon missed them
	first       uint32 // sequence number of the first byte
	ack         uint32 // the acknowledgement number with which that byte was sent
	isPipelined bool   // the client sent more while it was receiving a response

	// mayFollowWrite is set if some earlier input was not known to be a read. Its response may merely have been paused when this input
	// began.
	mayFollowWrite bool
}

// end returns the sequence number after the stored bytes.
func (in *unansweredInput) end() uint32 { return in.first + uint32(len(in.beginning)) }

// hasOnlyReads reports whether the input is known up to the sequence number upTo, and consists of safe HTTP requests.
func (in *unansweredInput) hasOnlyReads(upTo uint32) bool {
	var http protocol.RequestParser
	http.Write(in.beginning)
	return in.end() == upTo && !http.Lost() && http.Count() > 0 && !http.HasWritten()
}

// recordRequest records a segment from the client.
func (in *unansweredInput) recordRequest(rules *Config, v *conn.CompareEvent) {
	if !rules.Strict || !v.Turn {
		return
	}
	if v.Seq == v.FirstRequest {
		*in = unansweredInput{first: v.Seq, ack: v.Ack}
	} else if v.BeginsExchange {
		mayFollowWrite := in.mayFollowWrite || !in.hasOnlyReads(v.Seq)
		*in = unansweredInput{beginning: in.beginning[:0], first: v.Seq, ack: v.Ack, mayFollowWrite: mayFollowWrite}
	}
	in.isPipelined = in.isPipelined || v.Ack != in.ack
	if v.Seq == in.end() {
		in.beginning = append(in.beginning, v.Data[:min(len(v.Data), maxInput-len(in.beginning))]...)
	}
}

// afterEarlyStop returns the verdict for a connection that seems abandoned.
func (c *Conn) afterEarlyStop() *conn.Command {
	v := &c.compareEvent
	if onlyReads := c.onlyReads(); onlyReads || c.isSingleDownload() {
		isCertain := c.bounds.hasFramedRequests(v.Requested) || !c.input.mayFollowWrite
		return new(conn.Abandon(v.Requested, onlyReads && isCertain))
	}
	c.place = fmt.Sprintf("the client has left, and one server has closed after byte %d of the connection, perhaps before a request "+
		"that the other server has executed", v.Offset(v.EqualTo))
	return c.verdict(conn.CommandDiverged)
}

// onlyReads reports whether all open requests are known to change no data.
func (c *Conn) onlyReads() bool {
	v, b := &c.compareEvent, &c.bounds
	if v.Requested == v.FirstRequest {
		return true
	}
	if b.hasFramedRequests(v.Requested) {
		return !b.responses.OwesWrite(&b.requests)
	}
	return c.input.hasOnlyReads(v.Requested)
}

// isSingleDownload reports whether both servers have begun a long response, and there is no sign of a second request. The
// headers of an HTTP request look like several commands, so HTTP writes never qualify.
func (c *Conn) isSingleDownload() bool {
	v, in := &c.compareEvent, &c.input
	if in.isPipelined || protocol.HasSeveralCommands(in.beginning) {
		return false
	}
	least := uint32(minDownload)
	if len(in.beginning) > 0 {
		least += v.Requested - in.first
	}
	bothHaveBegun := conn.Before(v.LastTurn, v.EqualTo)
	return bothHaveBegun && conn.Before(v.LastTurn+least, conn.Later(v.ContiguousEnd[0], v.ContiguousEnd[1]))
}
