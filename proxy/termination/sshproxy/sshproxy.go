// Package sshproxy terminates the SSH connections of a service's clients. Package login authenticates a client at the
// servers, and package relay then forwards its channels.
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
