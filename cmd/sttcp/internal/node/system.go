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

// kernelFuncs holds the functions through which a node accesses the kernel. Tests replace them.
type kernelFuncs struct {
	addressFuncs host.AddressFuncs
	check        func(*configs.Config) error // returns an error if the node cannot start; changes nothing
	newProxy     func(cfg *configs.Config, log, ended *slog.Logger, requests *requestlog.Log) (proxyController, error)
}

var production = kernelFuncs{
	addressFuncs: host.Kernel,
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
		return controllerAdapter{c, c.Reporter(), c.Operations()}, nil
	},
}

// proxyController is the part of package controller that a node uses.
type proxyController interface {
	backend.Proxy
	host.DataPlane

	Intercept() error
	Start() error
	SetAddresses(configs.ResolvedAddresses) error
	ContinueChecks(controller.HealthProgress)
	Checks() controller.HealthProgress
	ResetFrom(sources []netip.Addr)
	AwaitWorker(ctx context.Context)
	AwaitChecks(ctx context.Context)
	Detach() (left int)
	Stop(ctx context.Context) (cut int)
	Close() error
}

// controllerAdapter is the proxyController of a real gateway. A gateway in a cluster needs this type.
type controllerAdapter struct {
	*controller.Controller
	*status.Reporter
	*ops.Runner
}
