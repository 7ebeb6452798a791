package tlsproxy

import (
	"errors"
	"fmt"
	"net/netip"

	"sttcp/proxy/protocol"
)

// This file runs a client's HTTP requests through a protocol.ForwardedRewriter, which adds headers with the client's address,
// and handles the requests that the rewriter rejects.

const badRequest = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: 12\r\nConnection: close\r\n\r\nBad Request\n"

// planeSide.read returns one of these errors after a rejected request.
var (
	errRefused = errors.New("refused")                   // the client's stream was closed gracefully
	errCutOff  = errors.New("refused within a response") // the client must be reset, or it could take a partial response as complete
)

// forwarderFor returns the rewriter for an HTTP/1 client, or nil if the client's requests pass unchanged.
func (h *Handler) forwarderFor(client netip.Addr) *protocol.ForwardedRewriter {
	if !h.options.SetsForwarded || h.options.KeepForwarded.Contains(client) {
		return nil
	}
	return protocol.NewForwardedRewriter(client)
}

// readRequests parses the HTTP requests in a chunk. With a rewriter, it replaces the chunk's data with the rewritten requests.
// The caller holds t.mu.
func (t *idleTracker) readRequests(c *chunk) {
	if t.forwardedRewriter == nil {
		t.requests.Write(c.data)
		return
	}
	if t.isClosed { // a late request must not turn a handover drain into a refusal
		return
	}
	spare := newChunk()
	defer spare.free()
	rewritten := t.forwardedRewriter.Rewrite(spare.data, c.data, &t.requests, &t.responses)
	c.data, spare.data = rewritten, c.data
	if t.isRefusalDue() {
		t.close()
	}
}

// isRefusalDue reports whether the rewriter has rejected a request and all earlier requests have been answered. After an
// upgrade or a malformed response, the end of those responses will never be known.
func (t *idleTracker) isRefusalDue() bool {
	if t.forwardedRewriter == nil || t.forwardedRewriter.Err() == nil {
		return false
	}
	isUnframed := t.responses.Lost() && !t.responses.EndsWithClose()
	return t.responses.Count() >= t.forwardedRewriter.Passed() || isUnframed
}

// refuse ends the stream to the client after a refused request, and returns the error for the relay. It needs no lock, because
// the rewriter and the responses do not change after the close.
func (t *idleTracker) refuse() error {
	if !t.responses.BetweenMessages() {
		return fmt.Errorf("%w: %w", errCutOff, t.forwardedRewriter.Err())
	}
	isAnswered := t.responses.Count() > t.forwardedRewriter.Passed() // a server may respond before it has the body
	if !isAnswered && !t.responses.Closing() {
		c := newChunk()
		c.data = append(c.data, badRequest...)
		_ = t.client.write(c) // it fails only if the client has disconnected
	}
	_ = t.client.dismiss() // likewise
	return fmt.Errorf("%w: %w", errRefused, t.forwardedRewriter.Err())
}
