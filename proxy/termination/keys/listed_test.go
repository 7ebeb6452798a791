package keys

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"testing"
	"time"

	"sttcp/e2e/harness/rig/cert"
)

func TestServersOwnCertificates(t *testing.T) {
	s1, s2, stranger := cert.New("s1"), cert.New("s2"), cert.New("s3")
	expired := cert.NewUntil("old", time.Now().Add(-time.Minute))
	signed := must(x509.ParseCertificate(must(x509.CreateCertificate(rand.Reader, stranger.Leaf, s1.Leaf, stranger.Leaf.PublicKey, s1.PrivateKey))))
	listed := s1.Pool()
	listed.AddCert(s2.Leaf)
	listed.AddCert(expired.Leaf)
	config := (&TLS{ServerCAs: listed}).ForServers("")
	for leaf, want := range map[*x509.Certificate]bool{s1.Leaf: true, s2.Leaf: true, stranger.Leaf: false, signed: false, expired.Leaf: false} {
		if err := config.VerifyConnection(tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}}); (err == nil) != want {
			t.Errorf("%v, signed by %v: %v", leaf.Subject, leaf.Issuer, err)
		}
	}
}
