package doctor

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"sttcp/proxy/front/keys"
	"sttcp/proxy/front/sshfront/login"
	"sttcp/proxy/front/supervisor"
	"sttcp/proxy/health"
	"sttcp/proxy/protocol"
)

// This file has the checks for services with tls or ssh. Loading the configuration has shown that their keys can be used.

// certificates checks the validity of the certificates in the files.
func certificates(h *host) (out []finding) {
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

// handshakeTime is how long the checks wait for a server's program to complete its handshakes.
const handshakeTime = 10 * time.Second

// serverEncrypts checks whether the worker could make an encrypted connection to a server that replies.
func serverEncrypts(s server, path health.Path) []finding {
	switch {
	case s.service.SSH != nil:
		return []finding{sshServer(s, path)}
	case s.service.HasStandIns():
		return []finding{tlsServer(s, path)}
	}
	return nil
}

// tlsServer checks a server's certificate.
func tlsServer(s server, path health.Path) finding {
	parsed, err := keys.LoadTLS(s.service)
	if err != nil {
		return fail("", "service %s: %v", s.service.Name, err)
	}
	header := protocol.LocalHeader(s.service.ProxyProtocol, "")
	err = health.Handshake(context.Background(), path, header, parsed.ForChecks(s.service.TLS.ALPN), handshakeTime)
	if err != nil {
		return fail("correct its certificate, or tls.servers.ca and tls.servers.name; if it speaks plaintext, remove tls.servers",
			"%s gets no clients (%v)", s, err)
	}
	return ok("%s has a certificate for %s", s, parsed.ServerName)
}

// sshServer checks a server's host key, and whether it accepts the login key.
func sshServer(s server, path health.Path) finding {
	parsed, err := keys.LoadSSH(s.service)
	if err != nil {
		return fail("", "service %s: %v", s.service.Name, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTime)
	defer cancel()
	var source netip.Addr
	dial := func(ctx context.Context) (net.Conn, error) {
		conn, err := dialAsGateway(ctx, s, path)
		if err == nil {
			source = conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
		}
		return conn, err
	}
	switch verdict, err := login.Probe(ctx, dial, s.service.ServerAddr(s.Server), parsed); {
	case verdict == login.UnknownHostKey:
		return fail("give it one of ssh.host_keys, or add its own key to the file ssh.known_hosts",
			"%s gets no clients, because its host key is unknown (%v)", s, err)
	case verdict == login.NoPublicKeys:
		return warn("set PubkeyAuthentication yes in its sshd_config, or remove ssh.login_key",
			"%s does not accept the login key, because it offers no logins by public key", s)
	case verdict == login.LinesMissing: // no FAIL: passwords work, and the operator may have written other lines
		return warn("append the output of `sttcp sshd-config "+s.service.Name+"` to its sshd_config, and reload sshd",
			"%s may not accept the login key (ssh.login_key): it lacks the gateway's lines for connections from %s", s, source)
	case verdict != login.Ready:
		return warn("see the log of its sshd", "it is unknown whether %s accepts the gateway's logins (%v)", s, err)
	case parsed.LoginKey == nil:
		return ok("%s has a known host key; without ssh.login_key, nobody can log in by public key", s)
	}
	return ok("%s has a known host key, and the lines for the login key", s)
}

// dialAsGateway connects to a server and sends the service's PROXY header.
func dialAsGateway(ctx context.Context, s server, path health.Path) (net.Conn, error) {
	dialer := path.Dialer()
	conn, err := dialer.DialContext(ctx, "tcp", path.To.String())
	if err == nil {
		_, _ = io.WriteString(conn, protocol.LocalHeader(s.service.ProxyProtocol, "")) // the next write returns the error too
	}
	return conn, err
}

func isOwnAddress(a netip.Addr) bool {
	link, _ := outgoing(a)
	return link == "lo"
}

func (h *host) hasTermination() bool {
	for _, s := range h.config().Services() {
		if s.HasTermination() {
			return true
		}
	}
	return false
}

// workerStarts checks whether the worker's user exists, and whether this process could start a worker as that user.
func workerStarts(h *host) []finding {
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
func loopback(h *host) []finding {
	if !h.hasTermination() {
		return nil
	}
	if err := connectOnLoopback(); err != nil {
		return []finding{warn("ip link set lo up; accept all of 127.0.0.0/8 on lo in the firewall (nftables: iif lo accept, oif lo accept)",
			"this host blocks connections on loopback, which services with tls or ssh need (%v)", err)}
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
