package login

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"
)

// DefaultAuthorizedKeys is the first file of sshd's default for AuthorizedKeysFile.
const DefaultAuthorizedKeys = "%h/.ssh/authorized_keys"

// Extended regular expressions for a line of authorized_keys; see sshd(8). They have no backslash before a quote or another
// backslash, because sshd would remove it.
const (
	blanks = `[[:blank:]]+`
	// optionPart is a character of the options, or a whole quoted value. A quote after a backslash does not end the
	// value. It has two groups.
	optionPart = `([-=,[:alnum:]]|"([^"\]|[\]+[^\])*")`
	// authorityLine matches the lines for users' own certificates.
	authorityLine = `^[[:blank:]]*(` + optionPart + `*,)?cert-authority`
	// keyLine has the options in group 2, the key's type in group 5, and the key in group 7.
	keyLine = `^[[:blank:]]*((` + optionPart + `+)` + blanks + `)?((ssh|rsa|ecdsa|sk|webauthn)-[-@.[:alnum:]]+)` + blanks +
		`(AAAA[+/=[:alnum:]]+)([[:space:]].*)?$`
)

// stopAtOddSpace makes sed quit at a line with a CR, VT or FF before a word. sshd ignores these within a key. It also makes sed
// quit at any other control character, because a NUL ends the line for sshd.
const stopAtOddSpace = `h; s/[[:blank:]]/-/g; /[[:space:]][^-[:space:]]/q; s/[[:space:]]//g; /[[:cntrl:]]/q; g`

// keysCommand begins the AuthorizedKeysCommand of SSHDLines. In sshd's own locale, sed would skip each line with a byte that is
// not UTF-8.
const keysCommand = "/usr/bin/env LC_ALL=C /bin/sed -nE"

// SSHDLines returns the lines for the end of sshd_config with which a server accepts the gateway's certificates.
// sources are the addresses from which the gateways connect; none means any, as with `source: client`.
//
// The command turns each line of a user's AuthorizedKeysFile into one that accepts a certificate of loginKey for that line's
// key, with that line's options. As a result, sshd chooses among the lines and applies the options as it does for the key
// itself. The command must not skip a line that sshd accepts, because a later line may give the same key more rights.
func SSHDLines(sources []netip.Addr, loginKey ssh.PublicKey, config SSHDConfig) (string, error) {
	const block = `Match %s
  AuthorizedKeysCommandUser %%u
  AuthorizedKeysCommand %s
`
	files, err := config.keysFiles(sources)
	if err != nil {
		return "", err
	}
	if err := config.checkAddressRules(sources); err != nil {
		return "", err
	}
	authority := strings.TrimSpace(string(ssh.MarshalAuthorizedKey(loginKey)))
	script := fmt.Sprintf(`%s; /%s/Id; s!%s!cert-authority,principals="\5:\7",\2 %s!p`,
		stopAtOddSpace, authorityLine, keyLine, authority)
	var lines strings.Builder
	marker := readMarker(loginKey)
	if config.assumedPath != "" {
		marker = assumedMarker(loginKey)
		fmt.Fprintf(&lines, "# Assumed: AuthorizedKeysFile is %s for all users.\n", config.assumedPath)
	}
	for _, file := range files {
		command := fmt.Sprintf("%s '%s' %s", keysCommand, script, file.path)
		if file.path == "" {
			command = keysCommand + " q /dev/null"
		}
		criteria := strings.TrimSpace("Address " + addressList(sources) + " " + file.criteria)
		fmt.Fprintf(&lines, block, criteria, command)
	}
	return lines.String() + markerLines(sources, marker), nil
}

// ExemptionLines returns the lines for the end of sshd_config with which OpenSSH 9.8 or newer does not penalise the sources for
// the wrong passwords of their clients. Older versions reject these lines.
func ExemptionLines(sources []netip.Addr, config SSHDConfig) (string, error) {
	marker := markerLines(sources, exemptMarker)
	exempt := config.exemptions()
	if exempt == nil { // sshd accepts a global setting after "Match all"
		return marker + "PerSourcePenaltyExemptList " + addressList(sources) + "\n", nil
	}
	for _, source := range sources {
		if !slices.Contains(exempt, source.String()) {
			return "", fmt.Errorf("sshd uses only its first PerSourcePenaltyExemptList; add %s to that line first", addressList(sources))
		}
	}
	return marker, nil
}

// GreetingLines are the lines for the end of sshd_config with which two servers greet a terminal alike. sshd accepts a global
// setting only after "Match all".
const GreetingLines = `# Both servers must print the same greeting, and the times of the last login can differ.
Match all
PrintLastLog no
`

// CheckGreeting returns an error if a line of the configuration takes precedence over GreetingLines.
func (c SSHDConfig) CheckGreeting() error {
	i := slices.IndexFunc(c.settings, func(s sshdSetting) bool { return s.is("PrintLastLog") })
	if i < 0 || strings.EqualFold(c.settings[i].value, "no") {
		return nil
	}
	return c.settings[i].explain(errors.New("sshd uses only the first such line, so change it to no, or a terminal can lose its backup at the login"))
}

func addressList(sources []netip.Addr) string {
	if len(sources) == 0 {
		return "*"
	}
	all := make([]string, len(sources))
	for i, source := range sources {
		all[i] = source.String()
	}
	return strings.Join(all, ",")
}

// markerLines returns sshd_config lines that disable public keys for marker, a user name that does not exist. Probe asks for
// this user's login methods, and so learns without a login whether the gateway's lines are installed. "Match all" lets later
// settings apply to all logins again.
func markerLines(sources []netip.Addr, marker string) string {
	const lines = `# This user does not exist. sttcp doctor asks for it, to see that these lines are in effect.
Match Address %s User %s
  PubkeyAuthentication no
Match all
`
	return fmt.Sprintf(lines, addressList(sources), marker)
}

// exemptMarker is the user name by which Probe detects ExemptionLines; see markerLines.
const exemptMarker = probeUser + "-exempt"

// assumedMarker returns the user name by which Probe detects SSHDLines that were made with AssumeSSHDConfig.
func assumedMarker(loginKey ssh.PublicKey) string {
	sum := sha256.Sum256(loginKey.Marshal())
	return fmt.Sprintf("%s-%x", probeUser, sum[:6])
}

// readMarker returns the user name by which Probe detects SSHDLines that were made with ReadSSHDConfig.
func readMarker(loginKey ssh.PublicKey) string { return assumedMarker(loginKey) + "-read" }
