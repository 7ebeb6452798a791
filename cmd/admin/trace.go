package admin

import (
	"context"
	"errors"

	"sttcp/proxy/dataplane/trace"
)

// PlanTrace returns what the caller needs to trace the connections that match f. The records do not pass through the daemon.
func (c *Client) PlanTrace(ctx context.Context, f ConnFilter) (trace.ReaderConfig, error) {
	return call[trace.ReaderConfig](ctx, c, "trace", f)
}

func (s *Server) planTrace(_ context.Context, f ConnFilter) (trace.ReaderConfig, error) {
	if s.o.PlanTrace == nil {
		return trace.ReaderConfig{}, errors.New("this node does not forward packets; use a gateway")
	}
	readerConfig, err := s.o.PlanTrace(f.Service, f.Server)
	if err == nil && f.Client != "" {
		readerConfig.Selection.Clients, readerConfig.Selection.Port, err = parseClients(f.Client)
	}
	return readerConfig, err
}
