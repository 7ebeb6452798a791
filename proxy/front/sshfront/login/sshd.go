package login

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"

	"golang.org/x/crypto/ssh"
)

// DefaultAuthorizedKeys is the first file of sshd's default for AuthorizedKeysFile.
const DefaultAuthorizedKeys = "%h/.ssh/authorized_keys"

// Extended regular expressions for a line of authorized_keys, see sshd(8). They have no backslash before a quote or
// another backslash, because sshd would remove it.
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

// stopAtOddSpace ends sed at a line with a CR, VT or FF before a word. sshd ignores these within a key.
const stopAtOddSpace = `h; s/[[:blank:]]/-/g; /[[:space:]][^-[:space:]]/q; g`

// SSHDLines returns the lines for the end of sshd_config with which a server accepts the gateway's certificates.
// sources are the addresses from which the gateways connect; none means any, as with `source: client`. authorizedKeys
// must be the server's AuthorizedKeysFile as an absolute path, such as DefaultAuthorizedKeys.
//
// The command turns each line of that file into one that accepts a certificate of loginKey for that line's key, with
// that line's options. So sshd chooses among the lines and applies the options as it does for the key itself. The
// command must not skip a line that sshd accepts, because a later line may give the same key more rights. In sshd's own
// locale, sed would skip each line with a byte that is not UTF-8.
func SSHDLines(sources []netip.Addr, loginKey ssh.PublicKey, authorizedKeys string) string {
	const lines = `Match Address %[1]s
  AuthorizedKeysCommandUser %%u
  AuthorizedKeysCommand /usr/bin/env LC_ALL=C /bin/sed -nE '%[2]s' %[3]s
# This user does not exist. sttcp doctor asks for it, to see that these lines are in force.
Match Address %[1]s User %[4]s
  PubkeyAuthentication no
`
	addresses := "*"
	if len(sources) > 0 {
		words := make([]string, len(sources))
		for i, source := range sources {
			words[i] = source.String()
		}
		addresses = strings.Join(words, ",")
	}
	authority := strings.TrimSpace(string(ssh.MarshalAuthorizedKey(loginKey)))
	script := fmt.Sprintf(`%s; /%s/Id; s!%s!cert-authority,principals="\5:\7",\2 %s!p`,
		stopAtOddSpace, authorityLine, keyLine, authority)
	return fmt.Sprintf(lines, addresses, script, authorizedKeys, markerUser(loginKey))
}

// markerUser returns the name of a user for whom only a server with the lines for loginKey offers no public keys.
func markerUser(loginKey ssh.PublicKey) string {
	sum := sha256.Sum256(loginKey.Marshal())
	return fmt.Sprintf("%s-%x", probeUser, sum[:6])
}
