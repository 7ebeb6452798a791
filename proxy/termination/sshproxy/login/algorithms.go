package login

import (
	"bytes"
	"crypto/fips140"
	"errors"
	"fmt"
	"net"
	"slices"

	"golang.org/x/crypto/ssh"
)

// version is what the gateway calls itself towards clients and servers. Both use OpenSSH's extensions only if it begins
// with OpenSSH and a number. Without eow@openssh.com, `ssh host yes | head` would never end.
const version = "SSH-2.0-OpenSSH_9.2 sttcp"

var errUnknownHostKey = errors.New("unknown host key")

var nistCurves = []string{ssh.KeyExchangeECDHP256, ssh.KeyExchangeECDHP384, ssh.KeyExchangeECDHP521}

// safeConfig returns the algorithms for clients, in which ssh-audit finds no failure. Group 14 is for clients without Curve25519.
// JSch 0.1 has no other safe key exchange than the group exchange, although a stranger can make that four times as costly.
// It also needs a MAC without "etm", as do older versions of libssh2.
func safeConfig() ssh.Config {
	exchanges := []string{ssh.KeyExchangeMLKEM768X25519, ssh.KeyExchangeCurve25519, ssh.KeyExchangeDH14SHA256, ssh.KeyExchangeDHGEXSHA256}
	if fips140.Enabled() { // package ssh then keeps only ML-KEM, which few clients know
		exchanges = append(exchanges, nistCurves...)
	}
	return ssh.Config{
		KeyExchanges: exchanges,
		Ciphers: []string{
			ssh.CipherAES128GCM, ssh.CipherAES256GCM, ssh.CipherChaCha20Poly1305, ssh.CipherAES128CTR, ssh.CipherAES192CTR,
			ssh.CipherAES256CTR,
		},
		MACs: []string{ssh.HMACSHA256ETM, ssh.HMACSHA512ETM, ssh.HMACSHA256, ssh.HMACSHA512},
	}
}

// configForServers is safeConfig with NIST's curves as the last choice, because a server's policy may allow only these.
func configForServers() ssh.Config {
	config := safeConfig()
	if !fips140.Enabled() {
		config.KeyExchanges = append(config.KeyExchanges, nistCurves...)
	}
	return config
}

// signatureAlgorithms returns the algorithms with which a key may sign. RSA with SHA-1 is not among them.
func signatureAlgorithms(key ssh.PublicKey) []string {
	if certificate, ok := key.(*ssh.Certificate); ok {
		key = certificate.Key
	}
	if key.Type() == ssh.KeyAlgoRSA {
		return []string{ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSASHA256}
	}
	return []string{key.Type()}
}

// withSafeAlgorithms returns a host key that signs only with its signatureAlgorithms.
func withSafeAlgorithms(key ssh.Signer) ssh.Signer {
	if chooser, canChoose := key.(ssh.AlgorithmSigner); canChoose {
		if safe, err := ssh.NewSignerWithAlgorithms(chooser, signatureAlgorithms(key.PublicKey())); err == nil {
			return safe
		}
	}
	return key
}

// clientConfig returns the configuration for a server that must present one of some host keys.
func clientConfig(user string, hostKeys []ssh.PublicKey) *ssh.ClientConfig {
	config := &ssh.ClientConfig{
		Config:        configForServers(),
		ClientVersion: version,
		User:          user,
		HostKeyCallback: func(_ string, _ net.Addr, presented ssh.PublicKey) error {
			isPresented := func(key ssh.PublicKey) bool { return bytes.Equal(key.Marshal(), presented.Marshal()) }
			if !slices.ContainsFunc(hostKeys, isPresented) {
				return fmt.Errorf("%w %s %s", errUnknownHostKey, presented.Type(), ssh.FingerprintSHA256(presented))
			}
			return nil
		},
	}
	for _, key := range hostKeys { // a server with several keys must choose a known one
		config.HostKeyAlgorithms = append(config.HostKeyAlgorithms, signatureAlgorithms(key)...)
	}
	return config
}

// isUnknownHostKey reports whether a handshake has failed because the server has none of the known host keys.
func isUnknownHostKey(err error) bool {
	if negotiation, ok := errors.AsType[*ssh.AlgorithmNegotiationError](err); ok {
		return negotiation.What == "host key"
	}
	return errors.Is(err, errUnknownHostKey)
}
