package worker

import (
	"sttcp/proxy/front"
	"sttcp/proxy/front/control"
	"sttcp/proxy/front/sshfront"
	"sttcp/proxy/front/tlsfront"
)

// Handlers is the NewHandler for TLS, SSH and plain TCP.
func Handlers(service front.Service, setup control.ServiceSetup) (front.Handler, error) {
	if setup.IsPlain {
		return tlsfront.NewPlain(service, setup.IsFramed), nil
	}
	if setup.IsSSH {
		keys, err := setup.Keys.SSH()
		if err != nil {
			return nil, err
		}
		return sshfront.New(service, keys), nil
	}
	keys, err := setup.Keys.TLS()
	if err != nil {
		return nil, err
	}
	return tlsfront.New(service, keys, setup.TLS), nil
}
