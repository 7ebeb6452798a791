package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"

	"sttcp/configs"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/termination/keys"
)

// healthChecks runs the configured health checks. It skips plain TCP checks of the service's port, which serverAnswers
// covers.
func healthChecks(h *checkInput) (out []finding) {
	for _, s := range h.config().Services() {
		expectsResponse := s.Health.Expect != nil || s.Health.HTTP != nil || s.Health.TLS != nil
		if expectsResponse || s.Health.Port != 0 {
			out = append(out, h.checkHealth(s)...)
		}
	}
	return out
}

// checkHealth runs a service's health check against each server. A failure is only a warning, because a database replica may
// fail on purpose. It is an error if all servers fail.
func (ci *checkInput) checkHealth(service *configs.Service) (out []finding) {
	encryption, err := keys.ForHealthChecks(service)
	if err != nil {
		return nil // the configuration check reports this
	}
	failures := 0
	for _, s := range ci.servers() {
		if s.service != service || !s.Check {
			continue
		}
		err := health.Service(context.Background(), service, ci.pathTo(s), encryption, max(service.Health.Timeout, 3*responseTime))
		var failed *net.OpError
		hasNotConnected := errors.As(err, &failed) && failed.Op == "dial"
		switch {
		case err == nil:
			out = append(out, ok("%s passes its health check", s))
		case hasNotConnected && service.Health.Port == 0: // serverAnswers reports it
		default:
			failures++
			out = append(out, warn("", "%s fails its health check (%s)", s, withResponse(err)))
		}
	}
	if failures == service.RealServers() {
		out = append(out, fail("correct the service's health key, or fix the servers",
			"no server of service %s passes its health check", service.Name))
	}
	return out
}

// withResponse returns the text of a check's error with the beginning of the response, which the daemon never shows.
func withResponse(err error) string {
	if wrong, isOfResponse := errors.AsType[*health.ResponseError](err); isOfResponse {
		return fmt.Sprintf("%v: %.128q", err, wrong.Quoted)
	}
	return err.Error()
}
