package keys

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"
	"golang.org/x/text/encoding/unicode"

	"sttcp/configs"
)

// forms are ways in which people save a file that consists of parts.
var forms = map[string]func(parts ...[]byte) []byte{
	"marks": func(parts ...[]byte) []byte { return bytes.Join(append([][]byte{nil}, parts...), []byte("\ufeff")) },
	"UTF-16": func(parts ...[]byte) []byte {
		return must(unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().Bytes(slices.Concat(parts...)))
	},
	"blanks and CRLF":  func(parts ...[]byte) []byte { return replaced(slices.Concat(parts...), "\n", " \t\r\n") },
	"CR":               func(parts ...[]byte) []byte { return replaced(slices.Concat(parts...), "\n", "\r") },
	"no final newline": func(parts ...[]byte) []byte { return bytes.TrimSpace(slices.Concat(parts...)) },
	"comments": func(parts ...[]byte) []byte {
		return bytes.Join(parts, []byte("\n# M\xfcnchen\n# -----BEGIN CERTIFICATE-----\n    Subject: FRONT-END CA\n"))
	},
}

func replaced(text []byte, old, with string) []byte {
	return bytes.ReplaceAll(text, []byte(old), []byte(with))
}

func TestSavedFormsAreReadWhole(t *testing.T) {
	leaf, issuer := certificate(1, "www", day), certificate(2, "issuer", day)
	both := x509.NewCertPool()
	both.AppendCertsFromPEM(slices.Concat(leaf, issuer))
	for name, save := range forms {
		t.Run(name, func(t *testing.T) {
			file := write(t, save(leaf, issuer, tlsKey(1)))
			got := must(passOn(t, withTLS(configs.ServiceTLS{Cert: file, Key: file, Clients: &configs.ClientTLS{CA: file}})).TLS())
			if len(got.Certificates[0].Certificate) != 2 || !got.ClientCAs.Equal(both) {
				t.Error("a certificate is missing")
			}
			parsed := must(passOn(t, withSSH(configs.SSH{
				HostKeys:         []string{write(t, save(sshKey(1)))},
				HostCertificates: []string{write(t, save(sshCertificate(1, ssh.HostCert)))},
				KnownHosts:       write(t, save(knownLine("@revoked *", 4), knownLine("10.9.0.11", 3), knownLine("*", 4), knownLine("*\u00a0", 5))),
			})).SSH())
			keys := parsed.ServerKeys(netip.MustParseAddrPort("10.9.0.11:22"), "")
			if len(keys) != 2 || !containsKey(keys, sshPublic(3)) || !containsKey(keys, sshPublic(5)) {
				t.Errorf("the server has %d keys, want the two that are not revoked", len(keys))
			}
		})
	}
}

func TestDamagedCertificateIsRefused(t *testing.T) {
	leaf, issuer, key := certificate(1, "www", day), certificate(2, "issuer", day), write(t, tlsKey(1))
	lines := bytes.SplitAfter(issuer, []byte("\n"))
	const damaged = "damaged or truncated PEM block on line"
	for name, c := range map[string]struct {
		second []byte
		want   string
	}{
		"truncated":          {issuer[:100], damaged},
		"cut in its BEGIN":   {issuer[:13], damaged},
		"no END":             {slices.Concat(issuer[:100], []byte("\n"), issuer), damaged},
		"no BEGIN":           {slices.Concat(lines[1:]...), damaged},
		"no newline between": {slices.Concat(bytes.TrimSpace(issuer), issuer), damaged},
		"indented":           {replaced(issuer, "\n", "\n  "), damaged},
		"non-breaking space": {replaced(issuer, " ", "\u00a0"), damaged},
		"typographic dashes": {replaced(issuer, "-----", "\u2014\u2013"), damaged},
		"a line is lost":     {slices.Concat(slices.Delete(slices.Clone(lines), 2, 3)...), "replace or remove certificate 2"},
		"other type":         {replaced(issuer, "CERT", "TRUSTED CERT"), "type TRUSTED CERTIFICATE"},
		"DER":                {[]byte("0\x82\x01\x00"), "openssl x509 -inform der"},
	} {
		bundle := write(t, leaf, c.second)
		for _, config := range []configs.ServiceTLS{
			{Cert: bundle, Key: key}, {Cert: write(t, leaf), Key: key, Clients: &configs.ClientTLS{CA: bundle}},
		} {
			if _, err := Read(withTLS(config)); err == nil || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), bundle) {
				t.Errorf("%s: %v, want %q", name, err, c.want)
			}
		}
	}
	for _, service := range []*configs.Service{
		withTLS(configs.ServiceTLS{Cert: write(t, leaf), Key: write(t, tlsKey(1)[:50])}),
		withSSH(configs.SSH{HostKeys: []string{write(t, sshKey(1)[:50])}}),
	} {
		if _, err := Read(service); err == nil || !strings.Contains(err.Error(), damaged+" 1") {
			t.Errorf("a truncated key: %v", err)
		}
	}
}

// The bundles of some systems have a CA with a negative serial number.
func TestBundleMayHaveAnUnsupportedCA(t *testing.T) {
	block, _ := pem.Decode(certificate(2, "old", day))
	const version3 = "\xa0\x03\x02\x01\x02" // the serial number follows, after its tag and length
	block.Bytes[bytes.Index(block.Bytes, []byte(version3))+len(version3)+2] = 0x80
	if _, err := x509.ParseCertificate(block.Bytes); err == nil {
		t.Fatal("crypto/x509 accepts the certificate")
	}
	if _, err := (&File{Data: slices.Concat(pem.EncodeToMemory(block), certificate(1, "new", day))}).pool(); err != nil {
		t.Error(err)
	}
}

func TestDamagedRevocationIsRefused(t *testing.T) {
	known := write(t, knownLine("*", 2), knownLine("@revoked *", 2)[:40])
	_, err := Read(withSSH(configs.SSH{HostKeys: []string{write(t, sshKey(1))}, KnownHosts: known}))
	if err == nil || !strings.Contains(err.Error(), "revokes a key on line 2") {
		t.Error(err)
	}
}

// FuzzKeyFiles checks that no file makes a parser panic, and that a PEM file is refused unless it gives a block for each BEGIN line.
func FuzzKeyFiles(f *testing.F) {
	f.Add(slices.Concat(certificate(1, "www", day), tlsKey(1)))
	f.Add(slices.Concat(knownLine("@revoked *", 2), knownLine("[a]:1,!b", 3)))
	f.Fuzz(func(t *testing.T, data []byte) {
		file := &File{Data: data}
		if hosts, err := file.knownHosts(); err == nil {
			hosts.keysAt("a", 1)
		}
		if blocks, err := file.blocks(); err == nil && len(blocks) < bytes.Count(data, []byte("\n-----BEGIN ")) {
			t.Errorf("only %d blocks", len(blocks))
		}
	})
}
