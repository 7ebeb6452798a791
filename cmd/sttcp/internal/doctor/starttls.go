package doctor

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"regexp"
	"time"

	"sttcp/configs"
	"sttcp/proxy/servers/health"
)

// plaintextCommand is a command sent before TLS starts, with a pattern for the last line of its reply.
type plaintextCommand struct {
	command string
	last    *regexp.Regexp
}

var (
	lastNumbered = regexp.MustCompile(`^\d{3}\s`)
	lastOfIMAP   = regexp.MustCompile(`^a `)

	// stepsToTLS are the steps towards TLS for each protocol. The first step only reads the greeting.
	stepsToTLS = map[configs.Protocol]struct{ greeting, capabilities, start, quit plaintextCommand }{
		configs.ProtocolSMTP: {
			plaintextCommand{"", lastNumbered}, plaintextCommand{"EHLO sttcp.invalid\r\n", lastNumbered},
			plaintextCommand{"STARTTLS\r\n", lastNumbered}, plaintextCommand{"QUIT\r\n", lastNumbered},
		},
		configs.ProtocolFTP: {
			plaintextCommand{"", lastNumbered}, plaintextCommand{"FEAT\r\n", lastNumbered},
			plaintextCommand{"AUTH TLS\r\n", lastNumbered}, plaintextCommand{"QUIT\r\n", lastNumbered},
		},
		configs.ProtocolIMAP: {
			plaintextCommand{"", regexp.MustCompile(`^\* `)}, plaintextCommand{"a CAPABILITY\r\n", lastOfIMAP},
			plaintextCommand{"a STARTTLS\r\n", lastOfIMAP}, plaintextCommand{"a LOGOUT\r\n", lastOfIMAP},
		},
	}
	startTLSOffer   = regexp.MustCompile(`(?im)^(250[ -]|\* CAPABILITY .*)STARTTLS\s|^ AUTH .*TLS`)
	startTLSConsent = regexp.MustCompile(`(?im)^(220|234|a OK)\s`)
)

// run sends the step's command and returns the reply.
func (step plaintextCommand) run(conn net.Conn) (reply string, err error) {
	const longestReply = 16 << 10
	_, err = io.WriteString(conn, step.command)
	lines := bufio.NewReader(io.LimitReader(conn, longestReply))
	for line := ""; err == nil && !step.last.MatchString(line); reply += line {
		line, err = lines.ReadString('\n')
	}
	return reply, err
}

// tryStartTLS returns nil if a server offers STARTTLS or AUTH TLS. Unless config is nil, the server must also complete a handshake.
func tryStartTLS(s server, path health.Path, config *tls.Config) error {
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTime)
	defer cancel()
	conn, err := dialAsGateway(ctx, s, path)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(handshakeTime)) // it fails only if the socket is closed
	steps := stepsToTLS[configs.Protocol(s.service.Profile)]
	if _, err := steps.greeting.run(conn); err != nil {
		return err
	}
	if config == nil && s.service.IsFTP() { // Pure-FTPd lists AUTH TLS even if it has no certificate
		return requestTLS(conn, steps.start)
	}
	if reply, err := steps.capabilities.run(conn); err != nil {
		return err
	} else if !startTLSOffer.MatchString(reply) {
		return errors.New("it does not offer " + tlsCommand(s.service))
	}
	if config != nil {
		if conn, err = startTLS(conn, steps.start, config); err != nil {
			return err
		}
	}
	_, _ = steps.quit.run(conn) // only to keep a warning out of the server's log
	return nil
}

// tlsCommand returns the command with which the clients of a service ask for TLS.
func tlsCommand(s *configs.Service) string {
	if s.IsFTP() {
		return "AUTH TLS"
	}
	return "STARTTLS"
}

// requestTLS returns nil if the server agrees to start TLS.
func requestTLS(conn net.Conn, start plaintextCommand) error {
	reply, err := start.run(conn)
	if err == nil && !startTLSConsent.MatchString(reply) {
		return errors.New("it refuses to start TLS")
	}
	return err
}

// startTLS requests TLS and performs the handshake.
func startTLS(conn net.Conn, start plaintextCommand, config *tls.Config) (net.Conn, error) {
	if err := requestTLS(conn, start); err != nil {
		return nil, err
	}
	encrypted := tls.Client(conn, config)
	return encrypted, encrypted.Handshake()
}

// unreadStartTLS warns about a mail server that offers STARTTLS although its service has no tls.
func unreadStartTLS(s server, path health.Path) []finding {
	if tryStartTLS(s, path, nil) != nil {
		return nil
	}
	remedy := "give the service a certificate with tls.starttls and tls.servers (docs/TLS.md)"
	if s.service.Stateful {
		remedy = "a stateful service cannot have tls.starttls, so switch STARTTLS off at the server, and use tls at port 465 or 993"
	}
	return []finding{warn(remedy, "%s offers STARTTLS, so a client that uses it reaches only one server, and cannot fail over", s)}
}
