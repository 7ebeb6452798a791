package node

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"

	"sttcp/cmd/sttcp/internal/doctor"
	"sttcp/cmd/sttcp/internal/node/backend"
	"sttcp/cmd/sttcp/internal/node/host"
	"sttcp/cmd/sttcp/internal/node/reload"
	"sttcp/configs"
	"sttcp/proxy/controller"
	"sttcp/proxy/operator/ops"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/support/requestlog"
)

// system has the functions through which a node reaches the kernel. Tests replace them.
type system struct {
	network  host.Network
	check    func(*configs.Config) error // returns an error if the node cannot start; changes nothing
	newProxy func(cfg *configs.Config, log, ended *slog.Logger, requests *requestlog.Log) (proxyController, error)
}

var production = system{
	network: host.Kernel,
	check: func(cfg *configs.Config) error {
		if cfg.Node.Role != configs.RoleWitness {
			if err := cmp.Or(doctor.Capabilities(), doctor.TimeNamespace()); err != nil {
				return err
			}
		}
		return reload.CheckRequiredState(cfg)
	},
	newProxy: func(cfg *configs.Config, log, ended *slog.Logger, requests *requestlog.Log) (proxyController, error) {
		c, err := controller.New(cfg, log, ended, requests)
		if err != nil {
			return nil, err
		}
		return controlled{c, c.Reporter(), c.Operations()}, nil
	},
}

// proxyController is what a node uses of package controller.
type proxyController interface {
	backend.Proxy
	host.Plane

	Intercept() error
	Start() error
	SetAddresses(configs.Addresses) error
	ContinueChecks(controller.Checks)
	Checks() controller.Checks
	ResetFrom(sources []netip.Addr)
	AwaitWorker(ctx context.Context)
	AwaitChecks(ctx context.Context)
	Detach() (left int)
	Stop(ctx context.Context) (cut int)
	Close() error
}

// controlled is the proxyController of a real gateway. A gateway in a cluster needs this type.
type controlled struct {
	*controller.Controller
	*status.Reporter
	*ops.Runner
}
