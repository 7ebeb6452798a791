package compare

import (
	"fmt"

	"sttcp/proxy/conn"
	"sttcp/proxy/protocol"
)

// This file decides what it means that the servers of a stateful service have stopped at different bytes, after their client has
// left or stopped reading. Within one response, that is harmless. But if further requests were waiting, the server that has
// come further may have executed more of them.

const (
	// maxInput is how many bytes of the open requests a connection keeps.
	maxInput = 2 << 10
	// minDownload is by how many bytes a download is longer than its request, at least.
	minDownload = 1 << 10
)

// input is what a client has sent since it last had all responses.
type input struct {
	beginning   []byte // at most maxInput bytes; empty if the daemon has missed them
	first       uint32 // number of the first byte
	ack         uint32 // the acknowledgement number with which that byte was sent
	isPipelined bool   // the client has sent more while it was receiving a response
}

// noteRequest records a segment of the client.
func (in *input) noteRequest(rules *Rules, v *conn.View) {
	if !rules.Strict || !v.Turn {
		return
	}
	if v.BeginsExchange || v.Seq == v.FirstRequest {
		*in = input{beginning: in.beginning[:0], first: v.Seq, ack: v.Ack}
	}
	in.isPipelined = in.isPipelined || v.Ack != in.ack
	if v.Seq == in.first+uint32(len(in.beginning)) {
		in.beginning = append(in.beginning, v.Data[:min(len(v.Data), maxInput-len(in.beginning))]...)
	}
}

// afterEarlyStop returns the verdict for a connection that seems abandoned.
func (c *Conn) afterEarlyStop() *conn.Command {
	v := &c.view
	if c.haveExecutedAlike() {
		return &conn.Command{Kind: conn.CommandAbandoned, Ends: [2]uint32{v.Requested}}
	}
	c.place = fmt.Sprintf("the client has left, and one server has closed after byte %d of the connection, perhaps before a request "+
		"that the other server has executed", v.Same-v.FirstResponse)
	return c.verdict(conn.CommandDiverged)
}

// haveExecutedAlike reports whether each open request only reads, or has the beginning of a response from both servers.
func (c *Conn) haveExecutedAlike() bool {
	v, b, in := &c.view, &c.bounds, &c.input
	if v.Requested == v.FirstRequest {
		return true
	}
	if b.hasFramedRequests(v.Requested) {
		return !b.responses.OwesWrite(&b.requests)
	}
	var length uint32
	if len(in.beginning) > 0 {
		length = v.Requested - in.first
	}
	isWhole := int(length) == len(in.beginning)
	count, areSafe := protocol.CountRequests(in.beginning)
	if isWhole && areSafe {
		return true
	}
	if bothHaveResponded := conn.Before(v.LastTurn, v.Same); !bothHaveResponded || in.isPipelined || count > 1 {
		return false
	}
	isOneRequest := isWhole && count == 1
	isDownload := conn.Before(v.LastTurn+length+minDownload, conn.Later(v.Cursor[0], v.Cursor[1]))
	return isOneRequest || isDownload
}
