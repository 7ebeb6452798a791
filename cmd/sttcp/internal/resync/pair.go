package resync

import (
	"errors"
	"fmt"
	"slices"

	"sttcp/cmd/admin"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/servers"
)

// serverPair names the two servers of a copy.
type serverPair struct{ source, target server }

// server identifies a server. It includes the address, because a reload can give the name to another machine.
type server struct{ name, address string }

var (
	errInSync      = errors.New("no server needs a copy")
	errStandby     = errors.New("is not the active gateway")
	errSameAddress = errors.New("have the same address, so the copy command cannot tell them apart")
)

// serviceStatus is the active gateway's status of a service.
type serviceStatus struct {
	service status.Service
	servers []status.Server
}

// viewOf selects a service from a node's status. Only the active gateway knows which server has the data.
func viewOf(st admin.Status, service string) (serviceStatus, error) {
	i := slices.IndexFunc(st.Services, func(s status.Service) bool { return s.Name == service })
	if i < 0 {
		return serviceStatus{}, fmt.Errorf("%s has no service %s", st.Node, service)
	}
	v := serviceStatus{service: st.Services[i]}
	if len(st.ServedShards(v.service)) == 0 {
		return serviceStatus{}, fmt.Errorf("%s %w", st.Node, errStandby)
	}
	for _, s := range st.Servers {
		if s.Service == service {
			v.servers = append(v.servers, s)
		}
	}
	return v, nil
}

// server returns the named server. An unknown server has no address and is not healthy.
func (se serviceStatus) server(name string) status.Server {
	for _, s := range se.servers {
		if s.Name == name {
			return s
		}
	}
	return status.Server{Name: name}
}

// choose returns the first copy that may begin now, or the reason why there is none.
func (se serviceStatus) choose() (serverPair, error) {
	err := errInSync
	for _, target := range se.servers {
		if !needsCopy(target) {
			continue
		}
		source := se.server(target.CopyFrom)
		p := serverPair{server{source.Name, source.Address}, server{target.Name, target.Address}}
		if err = se.checkCopy(p, ""); err != nil {
			continue
		}
		if !target.AwaitsCheck {
			return p, nil
		}
		// A crash makes a server stale immediately, but the server is considered healthy until several checks have failed.
		err = fmt.Errorf("%s is %s, and has not passed a health check since", target.Name, target.State)
	}
	return serverPair{}, err
}

func needsCopy(s status.Server) bool { return s.State == servers.Stale || s.State == servers.Diverged }

// checkCopy returns the reason why the target must not be overwritten now, if there is one. ownFreeze is the ID of the
// attempt's freeze, or "" before that freeze.
func (se serviceStatus) checkCopy(p serverPair, ownFreeze string) error {
	if err := se.checkTarget(p.target); err != nil {
		return err
	}
	target := se.server(p.target.name)
	source := se.server(target.CopyFrom)
	switch {
	case !needsCopy(target):
		return fmt.Errorf("%s is %s, and needs no copy", target.Name, target.State)
	case target.CopyFrom == "":
		return fmt.Errorf("no server is a safe source for %s: %s. To fix it: %s", target.Name, se.service.Unprotected, se.service.Help)
	case p.source != server{source.Name, source.Address}:
		return fmt.Errorf("the source for %s is now %s at %s", target.Name, source.Name, source.Address)
	case source.Address == target.Address:
		return fmt.Errorf("%s and %s %w", source.Name, target.Name, errSameAddress)
	case !source.Healthy:
		return fmt.Errorf("the source %s fails its health checks", source.Name)
	case se.service.FreezeID == ownFreeze:
		return nil
	case se.service.Frozen:
		return errors.New("somebody else has frozen the service")
	}
	return errors.New("the freeze has ended")
}

// checkTarget returns the reason why a server must not return to service now, if there is one.
func (se serviceStatus) checkTarget(target server) error {
	switch now := se.server(target.name); {
	case now.Address != target.address:
		return fmt.Errorf("the configuration no longer has %s at %s", target.name, target.address)
	case now.AdminState != servers.Ready:
		return fmt.Errorf("an operator has taken %s out with %s, and must bring it back", target.name, now.AdminState)
	case !now.Healthy:
		return fmt.Errorf("%s fails its health checks", target.name)
	}
	return nil
}
