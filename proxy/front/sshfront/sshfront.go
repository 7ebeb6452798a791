// Package sshfront terminates the SSH connections of a service's clients. Package login authenticates a client at the
// servers, and package relay then forwards its channels.
package sshfront

import (
	"context"

	"sttcp/proxy/front"
	"sttcp/proxy/front/keys"
	"sttcp/proxy/front/sshfront/login"
	"sttcp/proxy/front/sshfront/relay"
)

// Handler is the front.Handler of a service with `ssh`.
type Handler struct {
	service front.Service
	logins  *login.Acceptor
}

// New returns the handler of a service.
func New(service front.Service, keys *keys.SSH) *Handler {
	return &Handler{service: service, logins: login.NewAcceptor(service, keys)}
}

// Serve implements front.Handler.
func (h *Handler) Serve(ctx context.Context, client front.Client) front.End {
	peer, legs, failure := h.logins.Accept(ctx, client)
	if failure != nil {
		return *failure
	}
	return relay.Serve(ctx, h.service, client, peer, legs)
}
