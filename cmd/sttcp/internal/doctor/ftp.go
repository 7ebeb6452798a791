package doctor

import (
	"strings"

	"sttcp/proxy/dataplane/intercept"
	"sttcp/proxy/servers/health"
)

// ftpPorts reports what the firewall must accept for each FTP service. It cannot try the passive ports, because a server names them only
// after a login. It therefore warns if the firewall refuses anything at all.
func ftpPorts(h *checkInput) (out []finding) {
	if h.cfg == nil {
		return nil
	}
	for _, s := range h.cfg.Services() {
		if !s.IsFTP() {
			continue
		}
		chains, _ := intercept.RefusingChains() // unreadFirewall reports the error
		if len(chains) > 0 {
			out = append(out, warn("make sure that it accepts "+s.FTPFirewall(),
				"the firewall (%s) may block FTP transfers for service %s", strings.Join(chains, ", "), s.Name))
		} else {
			out = append(out, ok("service %s uses FTP, so firewalls must accept %s", s.Name, s.FTPFirewall()))
		}
		const key = "net/ipv4/ip_unprivileged_port_start"
		usual := int(s.Ports[0].First) - 1
		if lowest, _ := h.sysctl(key); usual < lowest {
			out = append(out, ok("in active mode, service %s connects from any port; if a client's firewall requires port %d, run %s",
				s.Name, usual, set(key, usual)))
		}
	}
	return out
}

// refusedAuthTLS warns about an FTP server that offers AUTH TLS although its service has no tls.
func refusedAuthTLS(s server, path health.Path) []finding {
	if tryStartTLS(s, path, nil) != nil {
		return nil
	}
	return []finding{warn("give the service a certificate with tls and tls.servers (docs/FTP.md)",
		"%s offers AUTH TLS, but the gateway has no certificate, so it refuses the login of each client that asks for TLS", s)}
}
