package login_test

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"net"
	"slices"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"sttcp/proxy/termination/sshproxy/login"
)

// certified returns a host key with a certificate.
func certified(key ssh.Signer) ssh.Signer {
	certificate := &ssh.Certificate{Key: key.PublicKey(), CertType: ssh.HostCert, ValidPrincipals: []string{"files"}}
	check(certificate.SignCert(rand.Reader, newKey()))
	return must(ssh.NewCertSigner(certificate, key))
}

func TestAudit(t *testing.T) {
	b := newFixture(t)
	rsaKey := must(ssh.NewSignerFromKey(must(rsa.GenerateKey(rand.Reader, 2048))))
	g := b.startGateway(func(g *gateway) {
		g.keys.HostKeys = append(g.keys.HostKeys, rsaKey, certified(rsaKey), certified(b.keys.Host))
	})
	report := must(b.client.Run(b.ctx, "sh", "-c", `ssh-audit --no-colors "$0" || true`, g.address)) // warnings have an exit status too
	for _, want := range []string{"(mac) hmac-sha2-256", "(key) " + ssh.CertAlgoRSASHA512v01, "(key) " + ssh.CertAlgoED25519v01} {
		if !strings.Contains(report, want) {
			t.Errorf("the report lacks %q", want)
		}
	}
	if t.Failed() || strings.Contains(report, "[fail]") || strings.Contains(report, "sha1") {
		t.Errorf("ssh-audit reports:\n%s", report)
	}
}

func TestProbeNamesMissingHostKeys(t *testing.T) {
	b := newFixture(t, "s1")
	s1 := b.servers[0]
	const makeKeys = `ssh-keygen -qt ecdsa -N '' -f "$0"; ssh-keygen -qt rsa -b 2048 -N '' -f "$1"; ssh-keygen -qhI s1 -n s1 -s "$0" "$1"`
	must(s1.Run(b.ctx, "sh", "-ec", makeKeys, s1.File("ecdsa"), s1.File("rsa")))
	// This server also allows only a key exchange that the gateway does not offer to clients.
	b.startSSHD("HostKey "+s1.File("ecdsa")+"\nHostKey "+s1.File("rsa")+"\nHostCertificate "+s1.File("rsa-cert.pub")+
		"\nKexAlgorithms "+ssh.KeyExchangeECDHP384, s1)
	dial := func(ctx context.Context) (net.Conn, error) { return b.client.Dial(ctx, "tcp", sshAddress(s1).String()) }
	report, err := login.Probe(b.ctx, dial, sshAddress(s1), b.gatewayKeys())
	if want := []string{ssh.KeyAlgoECDSA256, ssh.KeyAlgoRSA, ssh.CertAlgoRSAv01}; !slices.Equal(report.MissingHostKeys, want) {
		t.Errorf("got %+v, %v, want %q to be missing", report, err, want)
	}
}
