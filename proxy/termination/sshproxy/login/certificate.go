package login

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/crypto/ssh"
)

// clockTolerance is how far a server's clock may differ from the gateway's. A certificate is useless after its login, because
// its private key is discarded.
const clockTolerance = time.Hour

// issueCertificate returns a new key with a certificate, signed by the gateway's loginKey, which states that the client owns
// the key proven. The certificate restricts nothing, so the client has the rights that the server grants to its own key.
func issueCertificate(loginKey ssh.Signer, proven ssh.PublicKey, client netip.AddrPort, now time.Time) (ssh.Signer, error) {
	signer, err := newSignerLike(proven)
	if err != nil {
		return nil, fmt.Errorf("create key: %w", err)
	}
	certificate := &ssh.Certificate{
		Key:             signer.PublicKey(),
		CertType:        ssh.UserCert,
		KeyId:           fmt.Sprintf("%s from %v", ssh.FingerprintSHA256(proven), client), // for the server's log
		ValidPrincipals: principals(proven),
		ValidAfter:      uint64(max(0, now.Add(-clockTolerance).Unix())),
		ValidBefore:     uint64(now.Add(clockTolerance).Unix()),
		Extensions: map[string]string{
			"permit-X11-forwarding": "", "permit-agent-forwarding": "", "permit-port-forwarding": "", "permit-pty": "",
			"permit-user-rc": "",
		},
	}
	if err := certificate.SignCert(rand.Reader, loginKey); err != nil {
		return nil, fmt.Errorf("sign certificate: %w", err)
	}
	return ssh.NewCertSigner(certificate, signer)
}

// principals returns the certificate principals for a key. The first is the key in base64, for an AuthorizedPrincipalsCommand.
// The others are for SSHDLines: TYPE:KEY, with each type that sshd accepts for this key in authorized_keys.
func principals(key ssh.PublicKey) []string {
	types := []string{key.Type()}
	switch key.Type() {
	case ssh.KeyAlgoRSA:
		types = append(types, rsaWithSHA2...)
	case ssh.KeyAlgoSKECDSA256:
		types = append(types, "webauthn-"+key.Type())
	}
	encoded := base64.StdEncoding.EncodeToString(key.Marshal())
	names := []string{encoded}
	for _, name := range types {
		names = append(names, name+":"+encoded)
	}
	return names
}

// newSignerLike returns a new key, which imitates a FIDO security key if the client used such a key. sshd enforces the option
// verify-required only for security keys, so an ordinary key would bypass it.
func newSignerLike(proven ssh.PublicKey) (ssh.Signer, error) {
	if proven.Type() == ssh.KeyAlgoSKED25519 || proven.Type() == ssh.KeyAlgoSKECDSA256 {
		// The library required a touch. It does not report whether the user also entered a PIN.
		return newSecurityKey(flagTouched)
	}
	_, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	return ssh.NewSignerFromKey(private)
}

const (
	flagTouched    = 0x01 // "user presence" in the signature of a security key
	keyApplication = "ssh:"
)

// securityKey signs as a FIDO authenticator does; see OpenSSH's PROTOCOL.u2f.
type securityKey struct {
	public  ssh.PublicKey
	private ed25519.PrivateKey
	flags   byte
}

func newSecurityKey(flags byte) (ssh.Signer, error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	parsed, err := ssh.ParsePublicKey(ssh.Marshal(struct{ Type, Key, Application string }{
		ssh.KeyAlgoSKED25519, string(public), keyApplication,
	}))
	return securityKey{parsed, private, flags}, err
}

func (k securityKey) PublicKey() ssh.PublicKey { return k.public }

func (k securityKey) Sign(_ io.Reader, data []byte) (*ssh.Signature, error) {
	application, message := sha256.Sum256([]byte(keyApplication)), sha256.Sum256(data)
	flagsAndCounter := []byte{k.flags, 0, 0, 0, 0}
	signature := ed25519.Sign(k.private, slices.Concat(application[:], flagsAndCounter, message[:]))
	return &ssh.Signature{Format: k.public.Type(), Blob: signature, Rest: flagsAndCounter}, nil
}
