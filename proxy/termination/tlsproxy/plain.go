package tlsproxy

import (
	"context"

	"sttcp/proxy/termination"
)

// PlainHandler serves the clients of a service without encryption, which the worker accepts only to read their PROXY headers.
// Its methods may be called concurrently.
type PlainHandler struct {
	service  termination.Service
	isFramed bool
}

// NewPlainHandler returns the handler of a service. For isFramed, see configs.Service.IsFramed.
func NewPlainHandler(service termination.Service, isFramed bool) *PlainHandler {
	return &PlainHandler{service: service, isFramed: isFramed}
}

// Serve implements termination.Handler.
func (p *PlainHandler) Serve(ctx context.Context, client termination.Client) termination.CloseReason {
	client.EndHandshake()
	return relayClient(ctx, p.service, client, newSocket(client.Conn(), flushTimeout), protocolTraits{isFramed: p.isFramed}, nil)
}
