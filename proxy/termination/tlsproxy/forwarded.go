package tlsproxy

import (
	"errors"
	"fmt"
	"net/netip"

	"sttcp/proxy/protocol"
)

// This file runs a client's HTTP requests through a protocol.Forwarder, which adds headers with the client's address, and
// handles the requests that the Forwarder refuses.

const badRequest = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: 12\r\nConnection: close\r\n\r\nBad Request\n"

// The data plane's side of a dialogue reads one of these errors after a refused request.
var (
	errRefused = errors.New("refused")                   // the client has been sent an orderly end
	errCutOff  = errors.New("refused within a response") // the client needs a reset, or it could take a part for the whole
)

// forwarderFor returns the forwarder for a client of HTTP/1, or nil if the client's requests pass unchanged.
func (h *Handler) forwarderFor(client netip.Addr) *protocol.Forwarder {
	if !h.options.SetsForwarded || h.options.KeepForwarded.Contains(client) {
		return nil
	}
	return protocol.NewForwarder(client)
}

// readRequests parses the HTTP requests in a chunk. With a forwarder, it replaces the chunk's data by the rewritten requests.
// The caller holds d.mu.
func (d *dialogue) readRequests(c *chunk) {
	if d.forwarder == nil {
		d.requests.Write(c.data)
		return
	}
	if d.isClosed { // a late request must not turn a dismissal into a refusal
		return
	}
	spare := newChunk()
	defer spare.free()
	rewritten := d.forwarder.Rewrite(spare.data, c.data, &d.requests, &d.responses)
	c.data, spare.data = rewritten, c.data
	if d.isRefusalDue() {
		d.close()
	}
}

// isRefusalDue reports whether the forwarder has refused a request, and all earlier requests have their responses. After an upgrade or
// a malformed response, the end of those responses will never be known.
func (d *dialogue) isRefusalDue() bool {
	if d.forwarder == nil || d.forwarder.Err() == nil {
		return false
	}
	isUnframed := d.responses.Lost() && !d.responses.EndsWithClose()
	return d.responses.Count() >= d.forwarder.Passed() || isUnframed
}

// refuse ends the stream to the client after a refused request, and returns the error for the relay. It needs no lock, because the
// forwarder and the responses do not change after the close.
func (d *dialogue) refuse() error {
	if !d.responses.BetweenMessages() {
		return fmt.Errorf("%w: %w", errCutOff, d.forwarder.Err())
	}
	isAnswered := d.responses.Count() > d.forwarder.Passed() // a server may respond before it has the body
	if !isAnswered && !d.responses.Closing() {
		c := newChunk()
		c.data = append(c.data, badRequest...)
		_ = d.client.write(c) // it fails only if the client has gone
	}
	_ = d.client.dismiss() // the same
	return fmt.Errorf("%w: %w", errRefused, d.forwarder.Err())
}
