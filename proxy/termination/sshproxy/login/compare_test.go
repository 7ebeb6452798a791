package login_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/crypto/ssh"

	"sttcp/e2e/harness/rig"
	"sttcp/proxy/termination/sshproxy/login"
)

const (
	none = "refused"
	all  = "pty x11 agent rc command open1 open2 listen"
	// sshdBase lets sshd grant all rights that authorized_keys can take away.
	sshdBase = "X11Forwarding yes\nXAuthLocation /bin/true\nPermitUserEnvironment yes\nPermitTunnel yes\n"
)

func allBut(rights ...string) string {
	left := " " + all + " "
	for _, right := range rights {
		left = strings.Replace(left, " "+right+" ", " ", 1)
	}
	return strings.TrimSpace(left)
}

func running(output string) string { return strings.Replace(all, "command", output, 1) }

// tunnels numbers the tunnel devices, because sshd removes one some time after its client has gone.
var tunnels atomic.Uint32

// rights logs in, and returns what the client may do.
func (f *fixture) rights(address string, config *ssh.ClientConfig) string {
	c, err := f.dial(address, config)
	if err != nil {
		return none
	}
	defer c.Close()
	var rights []string
	note := func(right string, isGranted bool) {
		if isGranted {
			rights = append(rights, right)
		}
	}
	opens := func(kind string, data any) bool {
		channel, _, err := c.OpenChannel(kind, ssh.Marshal(data))
		if err == nil {
			channel.Close()
		}
		return err == nil
	}
	type target struct {
		Host       string
		Port       uint32
		Origin     string
		OriginPort uint32
	}

	session, err := c.NewSession()
	if err != nil { // for PermitRootLogin, sshd may report a success before it closes the connection
		return none
	}
	note("pty", session.RequestPty("dumb", 24, 80, nil) == nil)
	isGranted, _ := session.SendRequest("x11-req", true, ssh.Marshal(struct {
		IsSingle         bool
		Protocol, Cookie string
		Screen           uint32
	}{false, "MIT-MAGIC-COOKIE-1", "00", 0}))
	note("x11", isGranted)
	isGranted, _ = session.SendRequest("auth-agent-req@openssh.com", true, nil)
	note("agent", isGranted)
	output, err := session.Output("echo command $COLOUR")
	if err != nil {
		return "no command: " + err.Error()
	}
	rights = append(rights, strings.Fields(string(output))...)
	note("open1", opens("direct-tcpip", target{"127.0.0.1", 22, "127.0.0.1", 1}))
	note("open2", opens("direct-tcpip", target{"127.0.0.2", 22, "127.0.0.1", 1}))
	_, err = c.Listen("tcp", "127.0.0.1:0")
	note("listen", err == nil)
	if config.User == "root" {
		const pointToPoint = 1
		note("tunnel", opens("tun@openssh.com", struct{ Mode, Device uint32 }{pointToPoint, tunnels.Add(1)}))
	}
	return strings.Join(rights, " ")
}

// comparison is a login that is tried directly and through the gateway.
type comparison struct {
	name    string
	lines   string // of authorized_keys; $KEY is the user's usual key, and $BLOB its base64 part
	user    string // empty: the usual one
	methods []ssh.AuthMethod
	direct  string // the rights
	gateway string // empty: as direct
}

func (f *fixture) compare(g *gateway, sshdConfig string, cases []comparison) {
	f.startSSHD(sshdConfig+"\n"+sshdBase, f.servers...)
	usual := lineOf(f.keys.User)
	for _, c := range cases {
		lines := strings.NewReplacer("$KEY", usual, "$BLOB", strings.Fields(usual)[1]).Replace(c.lines) + "\n"
		for _, home := range []string{"", "root/"} {
			f.write(home+".ssh/authorized_keys", lines, f.servers...)
			f.write(home+".ssh/rc", "echo rc\n", f.servers...)
		}
		config := f.keys.ClientConfig()
		if c.user != "" {
			config.User = c.user
		}
		if c.methods != nil {
			config.Auth = c.methods
		}
		if c.gateway == "" {
			c.gateway = c.direct
		}
		if got := f.rights(sshAddress(f.servers[0]).String(), config); got != c.direct {
			f.t.Errorf("%s%s, directly: %q, want %q", c.name, c.lines, got, c.direct)
		}
		if got := f.rights(g.address, config); got != c.gateway {
			f.t.Errorf("%s%s, through the gateway: %q, want %q", c.name, c.lines, got, c.gateway)
		}
	}
}

func with(methods ...ssh.AuthMethod) []ssh.AuthMethod { return methods }
func signing(keys ...ssh.Signer) []ssh.AuthMethod     { return with(ssh.PublicKeys(keys...)) }

// impostor has another's public key, and signs with its own.
type impostor struct {
	ssh.Signer
	claimed ssh.PublicKey
}

func (i impostor) PublicKey() ssh.PublicKey { return i.claimed }

func TestSameRightsAsDirectly_Options(t *testing.T) {
	b := newFixture(t, "s1")
	const (
		verified   = 0x04
		restricted = "command"
	)
	other, authority := newKey(), newKey()
	certificate := &ssh.Certificate{
		Key: other.PublicKey(), CertType: ssh.UserCert, ValidPrincipals: []string{"staff"}, ValidBefore: ssh.CertTimeInfinity,
	}
	check(certificate.SignCert(rand.Reader, authority))
	touched, untouched := must(login.NewSecurityKey(login.FlagTouched)), must(login.NewSecurityKey(0))
	withPIN := must(login.NewSecurityKey(login.FlagTouched | verified))

	b.compare(b.startGateway(), "", []comparison{
		// Each option of sshd(8).
		{lines: "$KEY", direct: all},
		{lines: "restrict $KEY", direct: restricted},
		{lines: "restrict,pty,X11-forwarding,agent-forwarding,user-rc,port-forwarding $KEY", direct: all},
		{lines: "no-pty,no-agent-forwarding,no-port-forwarding $KEY", direct: "x11 rc command"},
		{lines: "no-X11-forwarding,no-user-rc $KEY", direct: allBut("x11", "rc")},
		{lines: `command="echo forced" $KEY a comment`, direct: running("forced")},
		{lines: `environment="COLOUR=red" $KEY`, direct: running("command red")},
		{lines: `permitopen="127.0.0.2:22",permitlisten="9999" $KEY`, direct: allBut("open1", "listen")},
		{lines: `expiry-time="20200101" $KEY`, direct: none},
		{lines: `expiry-time="29990101",from="10.9.0.0/24" $KEY`, direct: all},
		{lines: `from="192.0.2.1" $KEY`, direct: none},
		{lines: "$KEY", user: "root", direct: all + " tunnel"},
		{lines: `tunnel="999" $KEY`, user: "root", direct: all},
		{lines: "cert-authority $KEY", direct: none},
		{lines: `principals="alice" $KEY`, direct: none},
		// If the command skipped a line that sshd accepts, a later one would grant its rights.
		{lines: "restrict $KEY M\xfcller in Latin-1\n$KEY", direct: restricted},
		{lines: "restrict,environment=\"NAME=M\xfcller\" $KEY\n$KEY", direct: restricted},
		{lines: "restrict ssh-ed25519 \v$BLOB\n$KEY", direct: restricted, gateway: none},
		{lines: "restrict $KEY\x00\n$KEY", direct: restricted, gateway: none},
		{lines: lineOf(touched), methods: signing(touched), direct: all},
		{lines: lineOf(untouched), methods: signing(untouched), direct: none},
		{lines: "verify-required " + lineOf(touched), methods: signing(touched), direct: none},

		// The differences that docs/TLS.md names.
		{lines: `from="10.9.0.10" $KEY`, direct: all, gateway: none},
		{lines: `from="10.9.0.1" $KEY`, direct: none, gateway: all},
		{lines: "verify-required " + lineOf(withPIN), methods: signing(withPIN), direct: all, gateway: none},
		{lines: "no-touch-required " + lineOf(untouched), methods: signing(untouched), direct: all, gateway: none},
		{
			lines: `cert-authority,principals="staff" ` + lineOf(authority), methods: signing(must(ssh.NewCertSigner(certificate, other))),
			direct: restricted, gateway: none,
		},

		// Lines that SSHDLines must read as sshd does.
		{lines: "# $KEY\nunknown-option $KEY\nssh-rsa $BLOB\nrestrict $KEY\n$KEY", direct: restricted},
		{lines: "no-pty,Cert-Authority $KEY\nprincipals=\"x\" $KEY\nrestrict $KEY cert-authority\n$KEY", direct: restricted},
		{lines: "from=\"192.0.2.1\" $KEY\nexpiry-time=\"20200101\" $KEY\nrestrict $KEY\n$KEY", direct: restricted},
		{lines: "command=\"echo forced #1\" $KEY\n$KEY", direct: running("forced")},
		{lines: "command=\"echo \\\"a b\\\" >&1; : ,cert-authority $KEY\" $KEY\n$KEY", direct: running("a b")},
		{lines: " \trestrict\tssh-ed25519\t$BLOB\r\n$KEY", direct: restricted},
		{lines: fmt.Sprintf("%s $KEY\ncommand=\"echo \\\" $KEY \" %[1]s\nrestrict $KEY", lineOf(other)), direct: restricted},
	})
}

func TestSameRightsAsDirectly_Methods(t *testing.T) {
	b := newFixture(t, "s1")
	g := b.startGateway()
	other, revoked := newKey(), newKey()
	curve := must(ssh.NewSignerFromKey(must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader))))
	shortRSA := must(ssh.NewSignerFromKey(must(rsa.GenerateKey(rand.Reader, 1024))))
	longRSA := must(ssh.NewSignerFromKey(must(rsa.GenerateKey(rand.Reader, 2048))))
	signingBy := func(algorithm string) []ssh.AuthMethod {
		return signing(must(ssh.NewSignerWithAlgorithms(longRSA.(ssh.AlgorithmSigner), []string{algorithm})))
	}
	right, wrong := ssh.Password(rig.SSHPassword), ssh.Password("barley")
	b.write("revoked", lineOf(revoked), b.servers...)

	b.compare(g, "RevokedKeys /srv/revoked\nRequiredRSASize 2048\nPubkeyAcceptedAlgorithms -rsa-sha2-256", []comparison{
		{name: "right password", methods: with(right), direct: all},
		{name: "wrong password", methods: with(wrong), direct: none},
		{name: "empty password", methods: with(ssh.Password("")), direct: none},
		{name: "root's password", user: "root", methods: with(right, typing(rig.SSHPassword)), direct: none},
		{name: "unknown user", user: "bob", methods: with(right), direct: none},
		{name: "right response", methods: with(typing(rig.SSHPassword)), direct: all},
		{name: "wrong response", methods: with(typing("barley")), direct: none},
		{name: "second key ", lines: "$KEY", methods: signing(other, b.keys.User), direct: all},
		{name: "the gateway's keys ", lines: "$KEY", methods: signing(b.keys.Login, b.keys.Host), direct: none},
		{name: "false signature ", lines: "$KEY", methods: signing(impostor{other, b.keys.User.PublicKey()}), direct: none},
		{name: "revoked ", lines: lineOf(revoked), methods: signing(revoked), direct: none},
		{lines: lineOf(curve), methods: signing(curve), direct: all},
		{name: "short ", lines: lineOf(shortRSA), methods: signing(shortRSA), direct: none},
		{name: "SHA-512 ", lines: lineOf(longRSA), methods: signingBy(ssh.KeyAlgoRSASHA512), direct: all},
		{name: "SHA-256 ", lines: lineOf(longRSA), methods: signingBy(ssh.KeyAlgoRSASHA256), direct: none},
		{name: "SHA-1 ", lines: lineOf(longRSA), methods: signingBy(ssh.KeyAlgoRSA), direct: none},
	})
	b.compare(g, "AllowUsers root\nPermitRootLogin forced-commands-only", []comparison{
		{name: "not in AllowUsers ", lines: "$KEY", methods: with(ssh.PublicKeys(b.keys.User), right), direct: none},
		{name: "root ", lines: "$KEY", user: "root", direct: none},
		{name: "root ", lines: `restrict,command="echo forced" $KEY`, user: "root", direct: "forced tunnel"},
	})
	twoKeys := "no-pty $KEY\nno-user-rc " + lineOf(other)
	b.compare(g, "AuthenticationMethods publickey,publickey publickey,password", []comparison{
		{name: "password alone ", lines: twoKeys, methods: with(right), direct: none},
		{name: "one key twice ", lines: twoKeys, methods: signing(b.keys.User), direct: none},
		{name: "two keys ", lines: twoKeys, methods: signing(b.keys.User, other), direct: allBut("pty", "rc")},
		{name: "key and password ", lines: twoKeys, methods: with(ssh.PublicKeys(b.keys.User), right), direct: allBut("pty")},
		{name: "key and wrong password ", lines: twoKeys, methods: with(ssh.PublicKeys(b.keys.User), wrong), direct: none},
	})
}
