package tlsproxy

import (
	"context"

	"sttcp/proxy/termination"
)

// Plain serves the clients of a service without encryption, which the worker accepts only to read their PROXY headers. Its methods may
// be called concurrently.
type Plain struct {
	service  termination.Service
	isFramed bool
}

// NewPlain returns the handler of a service. For isFramed, see configs.Service.IsFramed.
func NewPlain(service termination.Service, isFramed bool) *Plain {
	return &Plain{service: service, isFramed: isFramed}
}

// Serve implements termination.Handler.
func (p *Plain) Serve(ctx context.Context, client termination.Client) termination.End {
	client.EndHandshake()
	return converse(ctx, p.service, client, newSocket(client.Conn(), patience), manners{isFramed: p.isFramed})
}
