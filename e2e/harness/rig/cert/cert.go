// Package cert makes certificates for tests.
package cert

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"os"
	"time"
)

// Cert is a certificate for a server or a client. It is its own authority.
type Cert struct{ tls.Certificate }

// New returns a certificate for a name, with a new key. It is valid for a year.
func New(name string) Cert { return NewUntil(name, time.Now().AddDate(1, 0, 0)) }

// NewUntil is New for a certificate that expires at a time.
func NewUntil(name string, end time.Time) Cert {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: end,
	}
	der := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
	return Cert{tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: must(x509.ParseCertificate(der))}}
}

// must is for functions that fail only if this package passes wrong arguments.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// Pool returns a pool with only this certificate.
func (c Cert) Pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(c.Leaf)
	return pool
}

// Server returns the configuration of a server that presents this certificate.
func (c Cert) Server() *tls.Config {
	return &tls.Config{Certificates: []tls.Certificate{c.Certificate}}
}

// Client returns the configuration of a client that accepts only this certificate.
func (c Cert) Client() *tls.Config {
	return &tls.Config{RootCAs: c.Pool(), ServerName: c.Leaf.DNSNames[0]}
}

// Write writes the files PATH.pem and PATH.key.
func (c Cert) Write(path string) error {
	key := must(x509.MarshalPKCS8PrivateKey(c.PrivateKey))
	return errors.Join(
		os.WriteFile(path+".pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Leaf.Raw}), 0o644),
		os.WriteFile(path+".key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600))
}
