package admin

import (
	"context"
	"errors"

	"sttcp/proxy/dataplane/trace"
)

// PlanTrace returns what the caller needs to trace the connections that match f. The records do not pass the daemon.
func (c *Client) PlanTrace(ctx context.Context, f ConnFilter) (trace.Plan, error) {
	return call[trace.Plan](ctx, c, "trace", f)
}

func (s *Server) planTrace(_ context.Context, f ConnFilter) (trace.Plan, error) {
	if s.o.PlanTrace == nil {
		return trace.Plan{}, errors.New("this node forwards no packets; use a gateway")
	}
	plan, err := s.o.PlanTrace(f.Service, f.Server)
	if err == nil && f.Client != "" {
		plan.Selection.Clients, plan.Selection.Port, err = parseClients(f.Client)
	}
	return plan, err
}
