package tlsfront

import (
	"context"

	"sttcp/proxy/front"
)

// Plain serves the clients of a service without encryption, which the worker accepts only to read their PROXY headers. Its methods may
// be called concurrently.
type Plain struct {
	service  front.Service
	isFramed bool
}

// NewPlain returns the handler of a service. For isFramed, see configs.Service.IsFramed.
func NewPlain(service front.Service, isFramed bool) *Plain {
	return &Plain{service: service, isFramed: isFramed}
}

// Serve implements front.Handler.
func (p *Plain) Serve(ctx context.Context, client front.Client) front.End {
	client.EndHandshake()
	return converse(ctx, p.service, client, newSocket(client.Conn(), patience), manners{isFramed: p.isFramed})
}
