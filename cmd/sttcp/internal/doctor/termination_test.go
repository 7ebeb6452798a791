package doctor

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/proxy/servers/health"
)

func lines(found ...finding) string {
	var text strings.Builder
	for _, f := range found {
		fmt.Fprintln(&text, f)
	}
	return text.String()
}

// withCertificate returns the example with tls. The servers' authority is the same certificate.
func withCertificate(t *testing.T, c cert.Cert) *configs.Config {
	t.Helper()
	path := t.TempDir() + "/www"
	if err := c.Write(path); err != nil {
		t.Fatal(err)
	}
	cfg := example(t)
	service(cfg).TLS = &configs.ServiceTLS{Cert: path + ".pem", Key: path + ".key", Servers: &configs.ServerTLS{CA: path + ".pem", Name: "www"}}
	return cfg
}

func TestCertificates(t *testing.T) {
	check := func(left time.Duration, level, text string) {
		t.Helper()
		cfg := withCertificate(t, cert.NewUntil("www", time.Now().Add(left)))
		expect(t, lines(certificates(&checkInput{cfg: cfg})...), level, "tls.cert", text)
	}
	check(1000*time.Hour, "ok", "is valid until")
	check(24*time.Hour, "warn", "renew it, then run sttcp reload")
	check(-time.Minute, "FAIL", "has expired")
}

func TestServerCertificate(t *testing.T) {
	trusted := cert.New("www")
	cfg := withCertificate(t, trusted)
	check := func(presented cert.Cert, level, text string) {
		t.Helper()
		listener, err := tls.Listen("tcp", "127.0.0.1:0", presented.Server())
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()
		go func() {
			if conn, err := listener.Accept(); err == nil {
				_, _ = conn.Read(make([]byte, 1))
				_ = conn.Close()
			}
		}()
		at := listener.Addr().(*net.TCPAddr).AddrPort()
		s := server{Name: "s1", Address: netip.MustParseAddr("127.0.0.1"), Port: at.Port(), service: service(cfg)}
		expect(t, lines(serverEncrypts(s, health.Path{To: s.service.ServerAddr(s.Server)})...), level, "server s1", text)
	}
	check(trusted, "ok", "has a certificate for www")
	check(cert.New("www"), "FAIL", "unknown authority")
}

func TestWorkerUser(t *testing.T) {
	h := &checkInput{cfg: withCertificate(t, cert.New("www"))}
	expect(t, lines(workerStarts(h)...), "ok", "the worker")
	h.cfg.Node.Worker.User = "no-such-user"
	expect(t, lines(workerStarts(h)...), "FAIL", "node.worker.user", "useradd")
}

func TestLoopback(t *testing.T) {
	cfg := withCertificate(t, cert.New("www"))
	in(t, func() error {
		errUp := ip("link set lo up")
		expect(t, lines(loopback(&checkInput{cfg: cfg})...), "ok", "loopback")
		const onlyLocalhost = "add table ip f; add chain ip f in { type filter hook input priority 0; policy drop; }; " +
			"add rule ip f in ip saddr 127.0.0.1 accept"
		errRules := exec.Command("nft", onlyLocalhost).Run()
		expect(t, lines(loopback(&checkInput{cfg: cfg})...), "warn", "blocks connections on loopback", "iif lo accept")
		if got := strings.Join(ProblemsAtStart(cfg), "\n"); !strings.Contains(got, "loopback") {
			t.Errorf("the problems at a start are %q", got)
		}
		if got := loopback(&checkInput{cfg: example(t)}); got != nil {
			t.Errorf("without TLS or SSH termination: %v", got)
		}
		return errors.Join(errUp, errRules)
	})
}

// The errors of package ssh can contain any bytes of a server, such as the type of its host key.
func TestServerCannotForgeFinding(t *testing.T) {
	got := lines(warn("", "it is unknown (%v)", errors.New("unknown key algorithm: \x1b[1A\nok   \x9b\u202eü")))
	if want := `warn it is unknown (unknown key algorithm: \x1b[1A\nok   \x9b\u202eü)` + "\n"; got != want {
		t.Errorf("got %q", got)
	}
}
