package host

import (
	"slices"

	"sttcp/cmd/sttcp/internal/doctor"
	"sttcp/configs"
)

// This file makes the top-level services follow the host's own addresses, as a socket at `*` does.

// readHost returns the configuration with the host's present addresses. It returns the same pointer until they change.
func (a *Addresses) readHost() (*configs.Config, error) {
	was := a.followed.Load()
	if was.Host() == nil {
		return was, nil
	}
	present, err := a.addressFuncs.OfHost()
	if err != nil {
		return nil, err
	}
	return was.FollowHost(present, configs.HostChecks{FindSSHD: doctor.FindSSHD})
}

// followHost passes a result of readHost to the data plane. After an error, the next call tries again.
func (a *Addresses) followHost(plane DataPlane, now *configs.Config) error {
	was := a.followed.Load()
	if now == was {
		return nil
	}
	if err := plane.FollowHost(now.Host()); err != nil {
		return err
	}
	a.followed.Store(now)
	a.log.Info("the host's addresses have changed", "added", onlyIn(now, was), "removed", onlyIn(was, now))
	return nil
}

// onlyIn returns the host's addresses that cfg has and other does not.
func onlyIn(cfg, other *configs.Config) (out []string) {
	for _, a := range cfg.Host().Addresses {
		if !slices.Contains(other.Host().Addresses, a) {
			out = append(out, a.Address.String())
		}
	}
	return out
}

// WithPresent returns cfg with the addresses that its top-level services have now.
func (a *Addresses) WithPresent(cfg *configs.Config) *configs.Config {
	if host := a.followed.Load().Host(); host != nil {
		return cfg.WithHost(host)
	}
	return cfg
}
