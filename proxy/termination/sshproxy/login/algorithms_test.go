package login_test

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/e2e/harness/rig"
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
		g.prepare = func(a *login.Acceptor) { a.WaitForAlgorithms(0) } // so that it sees all ciphers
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

func TestCipherDependsOnClient(t *testing.T) {
	b := newFixture(t, "s1", "s2")
	b.startSSHD("", b.servers...)
	g := b.startGateway(func(g *gateway) { g.prepare = func(a *login.Acceptor) { a.WaitForAlgorithms(time.Minute) } })
	cipherOf := func(version string, ciphers ...string) string {
		config := b.keys.ClientConfig()
		config.ClientVersion, config.Ciphers = version, ciphers
		c := must(b.dial(g.address, config))
		defer c.Close()
		return c.Conn.(ssh.AlgorithmsConnMetadata).Algorithms().Read.Cipher
	}
	const chacha, ctr, gcm = ssh.CipherChaCha20Poly1305, ssh.CipherAES128CTR, ssh.CipherAES256GCM
	for want, list := range map[string][]string{gcm: {chacha, ctr, gcm}, chacha: {chacha, ctr}, ctr: {ctr}} {
		if got := cipherOf("SSH-2.0-OpenSSH_9.2", list...); got != want {
			t.Errorf("a client with %q uses %s, want %s", list, got, want)
		}
	}
	if got := cipherOf("SSH-2.0-PuTTY_Release_0.78", ctr, gcm); got != ctr {
		t.Errorf("PuTTY uses %s, want its first choice", got)
	}
}

// Some clients send their algorithms only when they have those of the server.
func TestClientThatWaitsGetsAllCiphers(t *testing.T) {
	b := newFixture(t)
	g := b.startGateway(func(g *gateway) { g.prepare = func(a *login.Acceptor) { a.WaitForAlgorithms(time.Millisecond) } })
	socket := must(b.client.Dial(b.ctx, "tcp", g.address))
	defer socket.Close()
	names := must(login.OfferedBy(socket))
	if !slices.Contains(names, ssh.CipherChaCha20Poly1305) || !slices.Contains(names, ssh.CipherAES128CTR) {
		t.Errorf("the gateway offers %q", names)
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
	if !slices.Equal(report.LegacyAlgorithms, []string{ssh.KeyExchangeECDHP384, ssh.HMACSHA1}) ||
		!slices.Contains(report.UnknownAlgorithms, "umac-64@openssh.com") {
		t.Errorf("the server's further algorithms are %+v", report)
	}
}

func withLegacyAlgorithms(g *gateway) { g.keys.LegacyAlgorithms = true }

// wantFailure checks that a login fails, and that its line in the log has some words.
func (g *gateway) wantFailure(config *ssh.ClientConfig, words ...string) {
	g.fixture.t.Helper()
	end := g.try(config).end
	if end == nil || slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(end.Detail, word) }) {
		g.fixture.t.Errorf("the login has ended with %+v, want %q", end, words)
	}
}

func TestOldClientsNeedLegacyAlgorithms(t *testing.T) {
	b := newFixture(t, "s1", "s2")
	rsaKey := must(ssh.NewSignerFromKey(must(rsa.GenerateKey(rand.Reader, 2048))))
	withSHA1 := must(ssh.NewSignerWithAlgorithms(rsaKey.(ssh.AlgorithmSigner), []string{ssh.KeyAlgoRSA}))
	b.write(".ssh/authorized_keys", lineOf(b.keys.User)+"\n"+lineOf(rsaKey), b.servers...)
	b.startSSHD("PubkeyAcceptedAlgorithms +ssh-rsa", b.servers...)
	withHostKey := func(g *gateway) { g.keys.HostKeys = append(g.keys.HostKeys, rsaKey) }
	current, legacy := b.startGateway(withHostKey), b.startGateway(withHostKey, withLegacyAlgorithms)
	for name, age := range map[string]func(*ssh.ClientConfig){
		ssh.KeyExchangeECDHP256:         func(c *ssh.ClientConfig) { c.KeyExchanges = []string{ssh.KeyExchangeECDHP256} },
		ssh.InsecureKeyExchangeDH14SHA1: func(c *ssh.ClientConfig) { c.KeyExchanges = []string{ssh.InsecureKeyExchangeDH14SHA1} },
		ssh.InsecureCipherAES128CBC:     func(c *ssh.ClientConfig) { c.Ciphers = []string{ssh.InsecureCipherAES128CBC} },
		ssh.HMACSHA1:                    func(c *ssh.ClientConfig) { c.Ciphers, c.MACs = []string{ssh.CipherAES128CTR}, []string{ssh.HMACSHA1} },
		"SHA-1":                         func(c *ssh.ClientConfig) { c.Auth = []ssh.AuthMethod{ssh.PublicKeys(withSHA1)} },
		ssh.KeyAlgoRSA: func(c *ssh.ClientConfig) {
			c.HostKeyAlgorithms, c.HostKeyCallback = []string{ssh.KeyAlgoRSA}, ssh.FixedHostKey(rsaKey.PublicKey())
		},
	} {
		config := b.keys.ClientConfig()
		config.HostKeyAlgorithms = []string{ssh.KeyAlgoED25519}
		age(config)
		current.wantFailure(config, name, "ssh.legacy_algorithms")
		b.wantLegs(name, legacy.legsOf(config), "s1 s2")
	}

	b.startSSHD("", b.servers...)
	for key, legs := range map[ssh.Signer]string{withSHA1: "", rsaKey: "s1 s2"} {
		config := b.as(rig.SSHUser, ssh.PublicKeys(key))
		config.HostKeyAlgorithms = []string{ssh.KeyAlgoED25519}
		b.wantLegs("servers without SHA-1", legacy.legsOf(config), legs)
	}
}

func TestOldServerNeedsLegacyAlgorithms(t *testing.T) {
	b := newFixture(t, "s1")
	s1 := b.servers[0]
	b.startSSHD("Ciphers aes128-cbc\nMACs hmac-sha1\nKexAlgorithms diffie-hellman-group14-sha1", s1)
	current := b.startGateway()
	b.wantLegs("current", current.legsOf(b.keys.ClientConfig()), "")
	current.wantLog("ssh.legacy_algorithms")
	b.wantLegs("legacy", b.startGateway(withLegacyAlgorithms).legsOf(b.keys.ClientConfig()), "s1")

	dial := func(ctx context.Context) (net.Conn, error) { return b.client.Dial(ctx, "tcp", sshAddress(s1).String()) }
	if report, err := login.Probe(b.ctx, dial, sshAddress(s1), b.gatewayKeys()); report.Verdict != login.NoCommonAlgorithm {
		t.Errorf("the probe reports %+v, %v", report, err)
	}
}

// TestLogNamesWhatTheGatewayCannotPassOn uses paramiko, because the client in Go asks for the methods and for the service only once.
func TestLogNamesWhatTheGatewayCannotPassOn(t *testing.T) {
	b := newFixture(t, "s1")
	b.startSSHD("PasswordAuthentication no", b.servers...)
	g := b.startGateway()
	certificate := &ssh.Certificate{Key: b.keys.User.PublicKey(), CertType: ssh.UserCert, ValidPrincipals: []string{rig.SSHUser}}
	check(certificate.SignCert(rand.Reader, newKey()))
	g.wantFailure(b.as(rig.SSHUser, ssh.PublicKeys(must(ssh.NewCertSigner(certificate, b.keys.User)))), "user's certificate")

	const script = `import paramiko, sys
transport = paramiko.Transport(sys.argv[1])
transport.start_client()
for _ in range(2):
    try: transport.auth_password("alice", "sesame")
    except paramiko.SSHException: pass`
	must(b.client.Run(b.ctx, "/usr/bin/python3", "-c", script, g.address))
	if end := (<-g.results).end; end == nil || !strings.Contains(end.Detail, "keyboard-interactive") || !strings.Contains(end.Detail, "paramiko") {
		t.Errorf("paramiko's login has ended with %+v", end)
	}
}
