package doctor

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"sttcp/proxy/protocol"
	"sttcp/proxy/servers/health"
	"sttcp/proxy/termination/keys"
	"sttcp/proxy/termination/sshproxy/login"
	"sttcp/proxy/termination/supervisor"
)

// This file contains the checks for services with termination. Loading the configuration has already verified that their keys can be used.

// certificates checks the validity of the certificates in the files.
func certificates(h *checkInput) (out []finding) {
	now := time.Now()
	for _, v := range keys.ReadValidities(h.config()) {
		switch problem := v.Problem(now); {
		case problem == "":
			out = append(out, ok("%s of service %s is valid until %s", v.Key, v.Service, v.NotAfter.UTC().Format(time.DateOnly)))
		case v.IsValid(now):
			out = append(out, finding{level: levelWarn, what: problem})
		default:
			out = append(out, finding{level: levelFail, what: problem})
		}
	}
	return out
}

// handshakeTime is how long the checks wait for a server's program to complete a TLS handshake.
const handshakeTime = 10 * time.Second

// serverEncrypts checks whether the worker could make an encrypted connection to a server that replies.
func serverEncrypts(s server, path health.Path) []finding {
	switch {
	case s.service.SSH != nil:
		return sshServer(s, path)
	case s.service.HasServerTLS():
		return []finding{tlsServer(s, path)}
	case s.service.TLS != nil: // the servers receive plaintext
		return nil
	case s.service.IsFTP():
		return refusedAuthTLS(s, path)
	case s.service.IsMail():
		return unreadStartTLS(s, path)
	}
	return nil
}

// tlsServer checks a server's certificate.
func tlsServer(s server, path health.Path) finding {
	parsed, err := keys.LoadTLS(s.service)
	if err != nil {
		return fail("", "service %s: %v", s.service.Name, err)
	}
	const remedy = "correct its certificate, or tls.servers.ca and tls.servers.name"
	if s.service.AsksServerForTLS(s.Server) {
		if err := tryStartTLS(s, path, parsed.ForServers("")); err != nil {
			command := tlsCommand(s.service)
			return fail("enable its "+command+"; "+remedy, "%s cannot serve clients that use %s (%v)", s, command, err)
		}
	} else {
		config := parsed.ForChecks(s.service.TLS.ALPN)
		if err := health.Handshake(context.Background(), path, s.service.ProxyProtocol, config, handshakeTime); err != nil {
			return fail(remedy+"; if it speaks plaintext, remove tls.servers", "%s will receive no traffic (%v)", s, err)
		}
	}
	if parsed.ServerName == "" {
		return ok("%s has one of the certificates in tls.servers.ca", s)
	}
	return ok("%s has a certificate for %s", s, parsed.ServerName)
}

// sshServer checks a server's host keys, whether it accepts the login key, and whether it may penalise the gateway.
func sshServer(s server, path health.Path) []finding {
	parsed, err := keys.LoadSSH(s.service)
	if err != nil {
		return []finding{fail("", "service %s: %v", s.service.Name, err)}
	}
	var source netip.Addr
	dial := func(ctx context.Context) (net.Conn, error) {
		conn, err := dialAsGateway(ctx, s, path)
		if err == nil {
			source = conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
		}
		return conn, err
	}
	report, err := login.Probe(context.Background(), dial, s.service.ServerAddr(s.Server), parsed)
	out := []finding{sshLogins(s, source, report.Verdict, err)}
	for _, keyType := range report.MissingHostKeys {
		out = append(out, missingHostKey(s, keyType))
	}
	if len(report.LegacyAlgorithms) > 0 {
		out = append(out, ok("%s also offers %s; a client that needs one of these can connect only with ssh.legacy_algorithms: true",
			s, strings.Join(report.LegacyAlgorithms, ", ")))
	}
	if len(report.UnknownAlgorithms) > 0 {
		out = append(out, ok("%s also offers %s; the gateway does not support these algorithms, so clients must use others",
			s, strings.Join(report.UnknownAlgorithms, ", ")))
	}
	if report.MayPenalise && !s.service.ServersSeeClients() {
		out = append(out, warn(sshdRemedy(s, "--from - --exempt"),
			"%s is OpenSSH 9.8 or newer, and shows no exemption for connections from %s: "+
				"unless its PerSourcePenaltyExemptList includes the virtual IP, a few wrong passwords lock out all clients", s, source))
	}
	return out
}

// sshdRemedy returns the remedy for a server that needs the output of sshd-config with some flags.
func sshdRemedy(s server, flags string) string {
	return fmt.Sprintf("remove any earlier gateway lines from its sshd_config, append the output of "+
		"`ssh SERVER %s | sttcp sshd-config %s %s`, and reload sshd", login.ArchiveCommand, s.service.Name, flags)
}

// missingHostKey returns the finding for a type of host key or host certificate that only the server has.
func missingHostKey(s server, keyType string) finding {
	plainType, isCertificate := strings.CutSuffix(keyType, "-cert-v01@openssh.com")
	name := strings.ToUpper(strings.TrimPrefix(plainType, "ssh-"))
	if isCertificate {
		return warn("copy the file that its HostCertificate names, and add it to ssh.host_certificates",
			"%s has a host certificate (%s) that the gateway does not have, so clients that trust only its CA will not recognise the gateway",
			s, name)
	}
	return warn("copy the file that its HostKey names, and add it to ssh.host_keys",
		"%s has a host key type (%s) that the gateway does not have, "+
			"so clients that know only this key are warned that the host has changed", s, name)
}

// sshLogins returns the finding for the verdict and the error of a probe from source.
func sshLogins(s server, source netip.Addr, verdict login.ProbeVerdict, err error) finding {
	switch {
	case verdict == login.UnknownHostKey:
		return fail("give it one of ssh.host_keys, or add its own key to the file ssh.known_hosts",
			"%s will receive no traffic because its host key is unknown (%v)", s, err)
	case verdict == login.NoCommonAlgorithm:
		return fail("set ssh.legacy_algorithms: true, or allow modern algorithms in its sshd_config", "%s will receive no traffic (%v)", s, err)
	case verdict == login.NoPublicKeys:
		return warn("set PubkeyAuthentication yes in its sshd_config, or remove ssh.login_key",
			"%s does not accept the login key, because it does not offer public key authentication", s)
	case verdict == login.LinesMissing: // not a FAIL: passwords work, and the operator may have written different lines
		return warn(sshdRemedy(s, "--from -"),
			"%s may not accept the login key (ssh.login_key): it is missing the gateway's lines for connections from %s", s, source)
	case verdict == login.PathAssumed:
		return warn(sshdRemedy(s, "--from -"), "%s has lines for the login key that only assume its AuthorizedKeysFile: "+
			"a user with a different one can gain extra rights through the gateway, such as a shell", s)
	case verdict != login.Ready:
		return warn("check its sshd log", "it is unknown whether %s accepts the gateway's logins (%v)", s, err)
	case s.service.SSH.LoginKey == "":
		return ok("%s has a known host key; without ssh.login_key, nobody can log in with a public key", s)
	}
	return ok("%s has a known host key, and the lines for the login key", s)
}

// dialAsGateway connects to a server and sends the service's PROXY header.
func dialAsGateway(ctx context.Context, s server, path health.Path) (net.Conn, error) {
	dialer := path.Dialer()
	conn, err := dialer.DialContext(ctx, "tcp", path.To.String())
	if err == nil {
		_, _ = conn.Write(protocol.OwnHeader(s.service.ProxyProtocol, conn)) // the next write returns the error too
	}
	return conn, err
}

func isOwnAddress(a netip.Addr) bool {
	link, _ := outgoing(a)
	return link == "lo"
}

func (ci *checkInput) hasTermination() bool {
	for _, s := range ci.config().Services() {
		if s.HasTermination() {
			return true
		}
	}
	return false
}

// workerStarts checks whether the worker's user exists, and whether this process could start a worker as that user.
func workerStarts(h *checkInput) []finding {
	if !h.hasTermination() {
		return nil
	}
	if _, err := supervisor.NewSetup(h.cfg); err != nil {
		return []finding{fail("", "%v", err)}
	}
	return []finding{ok("the worker has its keys and its user")}
}

// loopback checks whether this host lets connections through on lo, where the worker reaches the data plane. A failure is only a
// warning, because a firewall can refuse this connection and still accept the worker's.
func loopback(h *checkInput) []finding {
	if !h.hasTermination() {
		return nil
	}
	if err := connectOnLoopback(); err != nil {
		return []finding{warn("ip link set lo up; accept all of 127.0.0.0/8 on lo in the firewall (nftables: iif lo accept, oif lo accept)",
			"this host blocks connections on loopback, which services with FTP, tls, ssh or accept_proxy need (%v)", err)}
	}
	return []finding{ok("the firewall lets connections on loopback through")}
}

// connectOnLoopback connects two addresses other than 127.0.0.1, as the worker does. The data plane uses neither of them.
func connectOnLoopback() error {
	listener, err := net.Listen("tcp", "127.77.0.3:0")
	if err != nil {
		return fmt.Errorf("listen: %w", err)
	}
	defer listener.Close()
	dialer := net.Dialer{Timeout: responseTime, LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 77, 0, 4)}}
	conn, err := dialer.Dial("tcp", listener.Addr().String())
	if err != nil {
		return err
	}
	return conn.Close()
}

// SourceTowards returns the address of this host from which its programs reach a server.
func SourceTowards(server netip.Addr) (netip.Addr, error) {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(server, 9))) // sends nothing
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}
