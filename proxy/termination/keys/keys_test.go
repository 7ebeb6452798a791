package keys

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"

	"sttcp/configs"
)

const day = 24 * time.Hour

var begin = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// write writes a private file and returns its path.
func write(t *testing.T, parts ...[]byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, slices.Concat(parts...), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func makePublic(t *testing.T, path string) string {
	t.Helper()
	if err := os.Chmod(path, 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}

func newKey(seed byte) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, ed25519.SeedSize))
}

func encode(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func tlsKey(seed byte) []byte {
	return encode("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(newKey(seed))))
}

// certificate returns a certificate for tlsKey(seed) that is valid from begin.
func certificate(seed byte, name string, lasts time.Duration) []byte {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotBefore: begin, NotAfter: begin.Add(lasts)}
	return encode("CERTIFICATE", must(x509.CreateCertificate(rand.Reader, template, template, newKey(seed).Public(), newKey(seed))))
}

func sshKey(seed byte) []byte {
	return pem.EncodeToMemory(must(ssh.MarshalPrivateKey(newKey(seed), "")))
}

func sshPublic(seed byte) ssh.PublicKey { return must(ssh.NewPublicKey(newKey(seed).Public())) }

// sshCertificate returns a certificate for sshKey(seed).
func sshCertificate(seed byte, kind uint32) []byte {
	c := &ssh.Certificate{Key: sshPublic(seed), CertType: kind, ValidPrincipals: []string{"files"}}
	if err := c.SignCert(rand.Reader, must(ssh.NewSignerFromKey(newKey(7)))); err != nil {
		panic(err)
	}
	return ssh.MarshalAuthorizedKey(c)
}

func knownLine(hosts string, seed byte) []byte {
	return append([]byte(hosts+" "), ssh.MarshalAuthorizedKey(sshPublic(seed))...)
}

func withTLS(config configs.ServiceTLS) *configs.Service {
	return &configs.Service{Name: "web", TLS: &config}
}

func withSSH(config configs.SSH) *configs.Service {
	return &configs.Service{Name: "ssh", SSH: &config, Ports: []configs.PortRange{{First: 22, Last: 23}}, Servers: []configs.Server{
		{Name: "s1", Host: "10.9.0.11", Address: netip.MustParseAddr("10.9.0.11")},
		{Name: "s2", Host: "fd09::12", Address: netip.MustParseAddr("fd09::12"), Port: 2222},
	}}
}

// passOn reads the files of a service, and passes them on as the supervisor does.
func passOn(t *testing.T, service *configs.Service) (received *Files) {
	t.Helper()
	files, err := Read(service)
	if err == nil {
		err = json.Unmarshal(must(json.Marshal(files)), &received)
	}
	if err != nil {
		t.Fatal(err)
	}
	return received
}

func TestTLS(t *testing.T) {
	both := write(t, tlsKey(1), certificate(1, "www", day), certificate(3, "issuer", day)) // as HAProxy wants it
	authority := write(t, certificate(3, "issuer", day))
	config := configs.ServiceTLS{
		Cert: both, Key: both, SNI: []configs.Certificate{{Cert: write(t, certificate(2, "shop", day)), Key: write(t, tlsKey(2))}},
	}
	got := must(passOn(t, withTLS(config)).TLS())
	var names []string
	for _, c := range got.Certificates {
		names = append(names, c.Leaf.Subject.CommonName)
	}
	if !slices.Equal(names, []string{"www", "shop"}) || len(got.Certificates[0].Certificate) != 2 {
		t.Errorf("certificates for %q, the first with a chain of %d", names, len(got.Certificates[0].Certificate))
	}
	if got.ClientAuth != tls.NoClientCert || got.ServerCAs != nil {
		t.Errorf("without clients and servers: %v, %v", got.ClientAuth, got.ServerCAs)
	}
	config.Servers = &configs.ServerTLS{CA: authority, Name: "inner"}
	for verify, want := range map[configs.VerifyMode]tls.ClientAuthType{
		configs.VerifyRequired: tls.RequireAndVerifyClientCert, configs.VerifyOptional: tls.VerifyClientCertIfGiven,
	} {
		config.Clients = &configs.ClientTLS{CA: authority, Verify: verify}
		got = must(passOn(t, withTLS(config)).TLS())
		hasPools := got.ClientCAs != nil && got.ServerCAs != nil
		if got.ClientAuth != want || !hasPools || got.ServerName != "inner" {
			t.Errorf("verify: %s: %+v", verify, got)
		}
	}
}

func TestErrorsNameKeyAndRemedy(t *testing.T) {
	cert, key, host := write(t, certificate(1, "www", day)), write(t, tlsKey(1)), write(t, sshKey(1))
	pair := func(cert, key string) *configs.Service { return withTLS(configs.ServiceTLS{Cert: cert, Key: key}) }
	hostKey := func(path string) *configs.Service { return withSSH(configs.SSH{HostKeys: []string{host, path}}) }
	known := func(lines ...[]byte) *configs.Service {
		return withSSH(configs.SSH{HostKeys: []string{host}, KnownHosts: write(t, lines...)})
	}
	certified := func(text []byte) *configs.Service {
		return withSSH(configs.SSH{HostKeys: []string{host}, HostCertificates: []string{write(t, text)}})
	}
	locked := pem.EncodeToMemory(must(ssh.MarshalPrivateKeyWithPassphrase(newKey(1), "", []byte("secret"))))
	for _, c := range []struct {
		service   *configs.Service
		key, text string
	}{
		{pair("", key), "tls.cert", "is empty"},
		{pair("/none", key), "tls.cert", "/none does not exist"},
		{pair(cert, "/"), "tls.key", "/ cannot be read: is a directory"},
		{pair(key, cert), "tls.cert", key + " has no certificate"},
		{pair(write(t, encode("CERTIFICATE", []byte("junk"))), key), "tls.cert", "replace or remove certificate 1"},
		{pair(cert, write(t, tlsKey(2))), "tls.key", "does not match the certificate " + cert},
		{pair(cert, write(t, encode("ENCRYPTED PRIVATE KEY", []byte("junk")))), "tls.key", "openssl pkey"},
		{withTLS(configs.ServiceTLS{Cert: cert, Key: key, SNI: []configs.Certificate{{Cert: cert, Key: cert}}}), "tls.sni[0].key", "match"},
		{withTLS(configs.ServiceTLS{Cert: cert, Key: key, Clients: &configs.ClientTLS{CA: key}}), "tls.clients.ca", "no certificate"},
		{withTLS(configs.ServiceTLS{Cert: cert, Key: key, Servers: &configs.ServerTLS{CA: key}}), "tls.servers.ca", "no certificate"},
		{hostKey(write(t, ssh.MarshalAuthorizedKey(sshPublic(1)))), "ssh.host_keys[1]", "give the file without .pub"},
		{hostKey(write(t, locked)), "ssh.host_keys[1]", "ssh-keygen -p"},
		{hostKey(makePublic(t, write(t, sshKey(2)))), "ssh.host_keys[1]", "chmod 600"},
		{withSSH(configs.SSH{HostKeys: []string{host}, LoginKey: host}), "ssh.login_key", "is a host key"},
		{certified([]byte("junk\n")), "ssh.host_certificates[0]", "has no host certificate"},
		{certified(sshCertificate(1, ssh.UserCert)), "ssh.host_certificates[0]", "has no host certificate"},
		{certified(sshCertificate(2, ssh.HostCert)), "ssh.host_certificates[0]", "add this key to ssh.host_keys"},
		{known([]byte("junk\n")), "ssh.known_hosts", "cannot be parsed"},
		{known(knownLine("10.9.0.11", 2)), "ssh.known_hosts", "ssh-keyscan -p 2222 fd09::12"},
		{known(knownLine("@cert-authority *", 2)), "ssh.known_hosts", "no host key for the address of server s1"},
		{known(knownLine("@cert-authority *", 2), knownLine("other", 2)), "ssh.known_hosts", "server s1"},
		{known(knownLine("*", 2), knownLine("@revoked *", 2)), "ssh.known_hosts", "server s1"},
	} {
		_, err := Read(c.service)
		inFile, ok := errors.AsType[*configs.FileError](err)
		if !ok || inFile.Key != c.key || !strings.Contains(err.Error(), c.text) {
			t.Errorf("got %v, want %s with %q", err, c.key, c.text)
		}
	}
}

func TestPublicTLSKeyIsAWarning(t *testing.T) {
	service := withTLS(configs.ServiceTLS{Cert: makePublic(t, write(t, certificate(1, "www", day))), Key: write(t, tlsKey(1))})
	if warnings := must(Check(service)); warnings != nil {
		t.Errorf("private key: %q", warnings)
	}
	makePublic(t, service.TLS.Key)
	if warnings := must(Check(service)); len(warnings) != 1 || !strings.Contains(warnings[0], "chmod 600 "+service.TLS.Key) {
		t.Errorf("public key: %q", warnings)
	}
}

func TestServerKeys(t *testing.T) {
	config := configs.SSH{HostKeys: []string{write(t, sshKey(1))}, LoginKey: write(t, sshKey(9))}
	check := func(address string, seeds ...byte) {
		t.Helper()
		got := must(passOn(t, withSSH(config)).SSH()).ServerKeys(netip.MustParseAddrPort(address), "")
		isKey := func(key ssh.PublicKey, seed byte) bool { return containsKey([]ssh.PublicKey{key}, sshPublic(seed)) }
		if !slices.EqualFunc(got, seeds, isKey) {
			t.Errorf("%s has %d keys, want those of %v", address, len(got), seeds)
		}
	}
	config.HostCertificates = []string{write(t, sshCertificate(1, ssh.HostCert))}
	if got := must(passOn(t, withSSH(config)).SSH()).HostKeys; len(got) != 2 || got[1].PublicKey().Type() != ssh.CertAlgoED25519v01 {
		t.Errorf("host keys %v, want the key and its certificate", got)
	}
	check("10.9.0.11:22", 1)
	config.KnownHosts = write(t, []byte("# a comment\njunk\n"),
		knownLine(knownhosts.HashHostname("10.9.0.11"), 2), knownLine("10.9.0.*", 3), knownLine("[fd09::12]:2222", 4), knownLine("fd09::12", 5))
	check("10.9.0.11:22", 2, 3)
	check("10.9.0.11:23", 2, 3)
	check("[fd09::12]:2222", 4)
	check("[fd09::12]:22")
	check("10.9.0.13:22")
	config.KnownHosts = write(t, knownLine("10.9.0.11,fd09::12", 5))
	check("[fd09::12]:2222", 5)
}

func TestValidity(t *testing.T) {
	chain := write(t, certificate(1, "www", 90*day), certificate(2, "issuer", 30*day))
	service := withTLS(configs.ServiceTLS{Cert: chain, Key: write(t, tlsKey(1)), Clients: &configs.ClientTLS{CA: chain}})
	all := ReadValidities(&configs.Config{VirtualIPs: []configs.VirtualIP{{Services: []configs.Service{*service}}}})
	if len(all) != 2 || all[0].Subject != "CN=issuer" || all[1].Subject != "CN=www" {
		t.Fatalf("got %+v, want the chain to end with its issuer, and the authorities with their last", all)
	}
	for after, want := range map[time.Duration]string{
		-time.Second: "is not valid before 2030-01-01 00:00:00 UTC: correct this host's clock",
		0:            "",
		22 * day:     "",
		24 * day:     "(tls.cert) expires soon, on 2030-01-31 00:00:00 UTC: renew it",
		31 * day:     "has expired on 2030-01-31",
	} {
		now := begin.Add(after)
		if got := all[0].Problem(now); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("after %v: got %q, want %q", after, got, want)
		}
		if got := all[0].IsValid(now); got != (after >= 0 && after <= 30*day) {
			t.Errorf("after %v: valid is %v", after, got)
		}
	}
}
