// Package sshproxy terminates the SSH connections of a service's clients. Package login authenticates a client at the
// servers, and package relay then forwards its channels.
//
// # What an SSH transfer costs
//
// x/crypto/ssh writes each long packet in two pieces. While data waits in a channel, it also sends a window update after every
// read. Each of these writes makes its own trip through the data plane, so the worker avoids them:
//
//   - takeover/rawio queues writes of 4 KiB or more, and sends them together when the writer pauses or 128 KiB are queued. A
//     smaller write sends the queue and itself at once. So keystrokes never wait, and no data is still queued when a channel's
//     EOF or close has been sent.
//   - An SFTP reply is read together with the length of the next reply.
//
// Long SFTP replies and long pieces of an upload use pooled buffers. The library still allocates a buffer for each packet that it
// receives, and copies each byte several times.
package sshproxy

import (
	"context"

	"sttcp/configs"
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/keys"
	"sttcp/proxy/termination/sshproxy/login"
	"sttcp/proxy/termination/sshproxy/relay"
)

// Handler is the termination.Handler of a service with `ssh`.
type Handler struct {
	service termination.Service
	options configs.SSHOptions
	logins  *login.Acceptor
}

// New returns the handler of a service.
func New(service termination.Service, keys *keys.SSH, options configs.SSHOptions) *Handler {
	return &Handler{service: service, options: options, logins: login.NewAcceptor(service, keys, options)}
}

// Serve implements termination.Handler.
func (h *Handler) Serve(ctx context.Context, client termination.Client) termination.CloseReason {
	peer, legs, failure := h.logins.Accept(ctx, client)
	if failure != nil {
		return *failure
	}
	return relay.Serve(ctx, h.service, h.options, client, peer, legs)
}
