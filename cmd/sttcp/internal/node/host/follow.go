package host

import (
	"slices"

	"sttcp/cmd/sttcp/internal/doctor"
	"sttcp/configs"
)

// This file makes the top-level services follow the host's own addresses, as a socket at `*` does.

// followHost passes a change of the host's addresses to the data plane. After an error, the next call tries again.
func (a *Addresses) followHost(plane DataPlane) error {
	was := a.followed.Load()
	if was.Host() == nil {
		return nil
	}
	present, err := a.addressFuncs.OfHost()
	if err != nil {
		return err
	}
	now, err := was.FollowHost(present, configs.HostChecks{FindSSHD: doctor.FindSSHD})
	if err != nil || now == was {
		return err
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
