package backend

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"time"

	"sttcp/cluster"
	"sttcp/cmd/admin"
	"sttcp/cmd/admin/events"
	"sttcp/cmd/sttcp/internal/metrics"
	"sttcp/cmd/sttcp/internal/page"
	"sttcp/cmd/sttcp/internal/spread"
	"sttcp/configs"
)

// Server serves a Backend.
type Server struct {
	admin   *admin.Server
	metrics *metrics.Server // nil if the node runs without metrics
}

// Serve opens the admin interface, the metrics and the status page. member is nil without a cluster. In a cluster, commands
// reach the other gateways, and this gateway answers the other nodes until running ends.
func Serve(running context.Context, own *Backend, member *cluster.LocalNode, history *events.Buffer, log *slog.Logger) (s *Server, err error) {
	cfg := own.Config
	o := admin.Options{Log: log, Events: history, Virtual: cfg.VirtualAddresses(), ConfigFile: own.ConfigFile}
	o.Network, o.Address = cfg.AdminAddr()
	if o.Network != "unix" {
		if o.Token, err = configs.ReadToken(cfg.Admin.TokenFile); err != nil {
			return nil, err
		}
	}
	if own.Proxy != nil {
		o.NoteResync = own.RecordResync
		o.PlanTrace = own.PlanTrace
	}
	var all admin.Backend = own
	if member != nil {
		gateways := spread.New(running, cfg, own, member, log)
		if own.Proxy != nil {
			member.AcceptCalls(gateways.Accept)
		}
		all = gateways.Forwarder()
		if spread.IsUsed(cfg) {
			all, o.Table = gateways, gateways
		}
	}
	s = &Server{}
	if s.admin, err = admin.Serve(all, o); err != nil {
		return nil, err
	}
	if cfg.Admin.Metrics != "" {
		s.serveMetrics(own, page.New(all, history), log)
	}
	return s, nil
}

// serveMetrics starts the server of the metrics and the status page. If that fails, the node runs without them. The metrics are
// only this node's, so that their sum over all gateways counts each connection once.
func (s *Server) serveMetrics(own *Backend, statusPage http.Handler, log *slog.Logger) {
	server, err := metrics.Serve(own.Status, statusPage, own.Config.Admin.Metrics, own.Config.VirtualAddresses(), log)
	if err != nil {
		log.Error("cannot serve metrics; change admin.metrics and reload", "error", err)
		return
	}
	s.metrics = server
	own.pageURL.Store(server.PageURL())
	log.Info("serving the status page and the metrics", "url", server.PageURL())
}

// Close stops serving. Commands in flight are given the timeout to finish.
func (s *Server) Close(timeout time.Duration) (err error) {
	if s.metrics != nil {
		err = s.metrics.Close()
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return errors.Join(err, s.admin.Close(ctx))
}
