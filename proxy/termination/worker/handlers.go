package worker

import (
	"sttcp/proxy/termination"
	"sttcp/proxy/termination/control"
	"sttcp/proxy/termination/ftpproxy"
	"sttcp/proxy/termination/sshproxy"
	"sttcp/proxy/termination/tlsproxy"
)

// Handlers is the HandlerFactory for TLS, SSH, FTP and plain TCP.
func Handlers(service termination.Service, setup control.ServiceSetup) (termination.Handler, error) {
	if setup.IsPlain {
		return tlsproxy.NewPlainHandler(service, setup.IsFramed), nil
	}
	if setup.IsSSH {
		keys, err := setup.Keys.SSH()
		if err != nil {
			return nil, err
		}
		return sshproxy.New(service, keys, setup.SSH), nil
	}
	if setup.IsFTP && len(setup.Keys.Certificates) == 0 {
		return ftpproxy.New(service.(ftpproxy.Service), nil, setup.TLS), nil
	}
	keys, err := setup.Keys.TLS()
	if err != nil {
		return nil, err
	}
	if setup.IsFTP {
		return ftpproxy.New(service.(ftpproxy.Service), keys, setup.TLS), nil
	}
	return tlsproxy.New(service, keys, setup.TLS), nil
}
