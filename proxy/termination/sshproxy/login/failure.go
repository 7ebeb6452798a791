package login

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/crypto/ssh"

	"sttcp/proxy/termination"
	"sttcp/proxy/types/conn"
)

// This file explains failed logins for the log, especially those that would have succeeded without the gateway.

// The values of login.obstacle.
const (
	rsaWithSHA1     = "the client signs with RSA and SHA-1 (ssh-rsa); set ssh.legacy_algorithms: true, or give the client an ECDSA key"
	userCertificate = "the client offered a user's certificate, which the gateway cannot pass on; put its key into authorized_keys"
	onlyInteractive = "the client sent a password, which the servers accept only by keyboard-interactive; " +
		"make the client use that method, or set PasswordAuthentication yes"
	secondServiceRequest = "the client requested the service again for a second attempt, as paramiko does, and the SSH library " +
		"refuses that (golang/go#75268); make sure that its first attempt succeeds, e.g. with look_for_keys=False and allow_agent=False"
)

// The SSH library has no types for these errors, so the gateway recognises them by their text.
const (
	textOfSHA1Refusal    = `algorithm "ssh-rsa" not accepted`
	textOfServiceRequest = "unexpected message type 5 " // SSH_MSG_SERVICE_REQUEST (RFC 4250, 4.1.2)
)

// recordAttempt is called for every attempt, including those that the library itself rejects.
func (l *login) recordAttempt(_ ssh.ConnMetadata, _ string, err error) {
	if err != nil && strings.Contains(err.Error(), textOfSHA1Refusal) {
		l.obstacle = rsaWithSHA1
	}
}

// failure returns why the client failed to log in. err is the library's error, or nil. It may contain the client's secrets, so
// its text is not included.
func (l *login) failure(err error) *termination.CloseReason {
	if l.end != nil {
		return l.end
	}
	if negotiation, ok := errors.AsType[*ssh.AlgorithmNegotiationError](err); ok {
		return &termination.CloseReason{Reason: conn.EndHandshakeFailed, Detail: describeNegotiation(negotiation)}
	}
	if l.preAuth == nil {
		return &termination.CloseReason{Reason: conn.EndHandshakeFailed, Detail: "no key exchange"}
	}
	details := []string{fmt.Sprintf("%d refusals", l.refusals)}
	if l.obstacle != "" {
		details = append(details, l.obstacle)
	}
	if err != nil && strings.Contains(err.Error(), textOfServiceRequest) {
		details = append(details, secondServiceRequest)
	}
	return &termination.CloseReason{Reason: conn.EndLoginRefused, Detail: strings.Join(details, "; ")}
}

// describeNegotiation describes what a client offered, and which configuration key would let it connect.
func describeNegotiation(failed *ssh.AlgorithmNegotiationError) string {
	remedy := "ssh.legacy_algorithms"
	if isUnknownHostKey(failed) {
		remedy = "ssh.host_keys and ssh.legacy_algorithms"
	}
	return fmt.Sprintf("no common algorithm for %s; see %s; the client offers %.1000s",
		failed.What, remedy, strings.Join(failed.RequestedAlgorithms, ","))
}
