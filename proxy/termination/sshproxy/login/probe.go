package login

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination/keys"
)

// probeUser is the name of a user that does not exist.
const probeUser = "sttcp-doctor"

// ProbeVerdict is what Probe found out about logins at a server.
type ProbeVerdict uint8

// The verdicts.
const (
	// Unknown: Probe failed.
	Unknown ProbeVerdict = iota
	// UnknownHostKey: the server presents none of the known host keys, so no client can use it.
	UnknownHostKey
	// NoCommonAlgorithm: the server supports only algorithms that the gateway does not offer, so no client can use it.
	NoCommonAlgorithm
	// NoPublicKeys: the server offers no logins by public key, unless a Match block allows them for some users.
	NoPublicKeys
	// LinesMissing: the lines of SSHDLines are not in effect for this login key and the probe's source address. The server refuses the
	// login key, unless it has other lines with the same effect.
	LinesMissing
	// PathAssumed: the lines of SSHDLines are in effect, but were generated without reading the server's sshd_config, so they may
	// name the wrong AuthorizedKeysFile.
	PathAssumed
	// Ready: the host key is known. If the service has a login key, the lines of SSHDLines are in effect and were generated from an
	// sshd_config.
	Ready
)

// ProbeReport is what Probe found out about a server.
type ProbeReport struct {
	Verdict ProbeVerdict
	// MissingHostKeys lists the types of the server's host keys and host certificates that the gateway does not have, such as ssh-rsa.
	MissingHostKeys []string
	// LegacyAlgorithms lists the server's algorithms that the gateway offers its clients only with ssh.legacy_algorithms.
	LegacyAlgorithms []string
	// UnknownAlgorithms lists the server's algorithms that the gateway never offers.
	UnknownAlgorithms []string
	// MayPenalise means that the server may block the gateway's address after failed logins. It runs OpenSSH 9.8 or newer, and
	// Probe did not find the lines of ExemptionLines.
	MayPenalise bool
}

// The defaults of sshd's PerSourcePenalties. sshd refuses an address whose penalties add up to more than 15 s, and penalties
// expire in real time.
const (
	noLoginPenalty     = time.Second
	unknownUserPenalty = 5 * time.Second
	// maxPenalty is the most penalty time that Probe accumulates before it pauses.
	maxPenalty = 2 * unknownUserPenalty
)

// probeTimeout limits the duration of each connection of Probe.
const probeTimeout = 10 * time.Second

// Probe examines the server at an address without logging in. dial must connect to it from one of the sources of SSHDLines.
// Probe connects up to five times and asks for the login methods of users that do not exist. If the server may penalise that,
// Probe waits until the penalties have expired, for up to 21 s. The error explains the verdicts Unknown, UnknownHostKey and
// NoCommonAlgorithm, and is nil with the others.
func Probe(ctx context.Context, dial func(context.Context) (net.Conn, error), server netip.AddrPort, keys *keys.SSH) (ProbeReport, error) {
	p := &prober{dial: dial, keys: keys, serverKeys: keys.ServerKeys(server, ""), sleep: wait.Sleep}
	return p.run(ctx)
}

// prober is one run of Probe.
type prober struct {
	dial       func(context.Context) (net.Conn, error)
	keys       *keys.SSH
	serverKeys []ssh.PublicKey
	sleep      func(context.Context, time.Duration) bool

	version  string // the server's version; empty before the first reply
	isExempt bool
	penalty  time.Duration // accumulated by the connections since the last wait
}

func (p *prober) run(ctx context.Context) (ProbeReport, error) {
	defer p.awaitPenalty(ctx)
	verdict, loginErr := p.checkLogins(ctx)
	if verdict == Unknown {
		return ProbeReport{}, loginErr
	}
	var offer keyExchangeInit
	if err := p.connect(ctx, noLoginPenalty, offer.request); err != nil {
		return ProbeReport{}, fmt.Errorf("ask for the algorithms: %w", err)
	}
	report := ProbeReport{Verdict: verdict, MissingHostKeys: missingTypes(offer.HostKeys, p.keys.HostKeys), MayPenalise: p.mayPenalise()}
	offered, possible := algorithmsOf(p.keys).names(), algorithms{hasLegacy: true}.names()
	for _, name := range offer.names() {
		if !slices.Contains(possible, name) {
			report.UnknownAlgorithms = append(report.UnknownAlgorithms, name)
		} else if !slices.Contains(offered, name) {
			report.LegacyAlgorithms = append(report.LegacyAlgorithms, name)
		}
	}
	return report, loginErr
}

func (p *prober) checkLogins(ctx context.Context) (ProbeVerdict, error) {
	hasPublicKeys, err := p.offersPublicKeys(ctx, probeUser)
	switch {
	case isUnknownHostKey(err):
		return UnknownHostKey, err
	case hasNoCommonAlgorithm(err):
		return NoCommonAlgorithm, err
	case err != nil:
		return Unknown, err
	}
	if hasPublicKeys && hasPenalties(p.version) {
		if p.isExempt, err = p.hasMarker(ctx, exemptMarker); err != nil {
			return Unknown, err
		}
	}
	verdict, err := p.checkLines(ctx, hasPublicKeys)
	if err != nil {
		return Unknown, err
	}
	return verdict, nil
}

func (p *prober) checkLines(ctx context.Context, hasPublicKeys bool) (ProbeVerdict, error) {
	if p.keys.LoginKey == nil {
		return Ready, nil
	}
	if !hasPublicKeys {
		return NoPublicKeys, nil
	}
	// Test for the assumed path first. If the server has both versions of the lines, that version may take precedence.
	isAssumed, err := p.hasMarker(ctx, assumedMarker(p.keys.LoginKey.PublicKey()))
	if err != nil || isAssumed {
		return PathAssumed, err
	}
	isRead, err := p.hasMarker(ctx, readMarker(p.keys.LoginKey.PublicKey()))
	if err != nil || isRead {
		return Ready, err
	}
	return LinesMissing, nil
}

// hasMarker reports whether the server's configuration has the markerLines for marker. It works only if the server offers
// public keys to other users.
func (p *prober) hasMarker(ctx context.Context, marker string) (bool, error) {
	isOffered, err := p.offersPublicKeys(ctx, marker)
	return err == nil && !isOffered, err
}

func (p *prober) offersPublicKeys(ctx context.Context, user string) (bool, error) {
	var methods []string
	errListed := errors.New("methods are listed")
	config := algorithmsOf(p.keys).clientConfig(user, p.serverKeys)
	config.AuthCallback = func(state *ssh.ClientAuthContext) (ssh.AuthMethod, error) {
		methods = state.AllowedMethods
		p.version = string(state.Metadata.ServerVersion())
		return nil, errListed
	}
	err := p.connect(ctx, unknownUserPenalty, func(socket net.Conn) error {
		_, err := handshake(socket, config)
		return err
	})
	if err != nil && !errors.Is(err, errListed) {
		return false, fmt.Errorf("ask for the methods of a login: %w", err)
	}
	return slices.Contains(methods, methodPublicKey), nil
}

// connect calls talk with a new connection, for which the server may impose a penalty.
func (p *prober) connect(ctx context.Context, penalty time.Duration, talk func(net.Conn) error) error {
	if p.penalty+penalty > maxPenalty {
		p.awaitPenalty(ctx)
	}
	p.penalty += penalty
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	socket, err := p.dial(ctx)
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { _ = socket.Close() })()
	return talk(socket)
}

func (p *prober) mayPenalise() bool { return hasPenalties(p.version) && !p.isExempt }

func (p *prober) awaitPenalty(ctx context.Context) {
	if p.mayPenalise() {
		p.sleep(ctx, p.penalty)
	}
	p.penalty = 0
}

var openSSHVersion = regexp.MustCompile(`^SSH-2\.0-OpenSSH_(\d{1,4})\.(\d{1,4})`)

// hasPenalties reports whether a server with this version has PerSourcePenalties.
func hasPenalties(serverVersion string) bool {
	parts := openSSHVersion.FindStringSubmatch(serverVersion)
	if parts == nil {
		return false
	}
	major, _ := strconv.Atoi(parts[1]) // both are a few digits
	minor, _ := strconv.Atoi(parts[2])
	return slices.Compare([]int{major, minor}, []int{9, 8}) >= 0
}

// missingTypes returns the key types that a server's host key algorithms need and that are missing from own.
func missingTypes(algorithms []string, own []ssh.Signer) (missing []string) {
	toType := strings.NewReplacer(ssh.KeyAlgoRSASHA256, ssh.KeyAlgoRSA, ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSA)
	for _, algorithm := range algorithms {
		keyType := toType.Replace(algorithm)
		canServe := slices.Contains(ssh.SupportedAlgorithms().HostKeys, algorithm)
		isServed := slices.ContainsFunc(own, func(key ssh.Signer) bool { return key.PublicKey().Type() == keyType })
		if canServe && !isServed && !slices.Contains(missing, keyType) {
			missing = append(missing, keyType)
		}
	}
	return missing
}
