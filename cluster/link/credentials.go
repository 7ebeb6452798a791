package link

import (
	"crypto"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net"
	"time"

	"sttcp/configs"
)

// Credentials are this node's certificate and the cluster's certificate authorities (CAs).
type Credentials struct {
	own tls.Certificate
	ca  *x509.CertPool
}

// ReadCredentials derives the credentials from cluster.secret_file. It returns an error if that file is not readable.
func ReadCredentials(cfg *configs.Config) (*Credentials, error) {
	secrets, err := configs.ReadSecrets(cfg.Cluster.SecretFile)
	if err != nil {
		return nil, err
	}
	return fromSecrets(secrets, cfg.Node.Name)
}

// ErrForeign is returned for a node that has a different secret.
var ErrForeign = errors.New("the peer does not belong to this cluster: it has a different secret")

// Reach checks whether another node accepts connections at its cluster.link, and belongs to this cluster. If the node has a
// different secret, the error wraps ErrForeign.
func Reach(cfg *configs.Config, address string, timeout time.Duration) error {
	c, err := ReadCredentials(cfg)
	if err != nil {
		return err
	}
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: timeout}, "tcp", address, c.config(""))
	if err == nil {
		err = conn.Close()
	}
	return err
}

// fromSecrets derives a CA from each secret (HKDF, RFC 5869). The first CA issues the
// certificate of this daemon. Certificates of other nodes may be from any of the CAs.
func fromSecrets(secrets [][]byte, self string) (*Credentials, error) {
	pool := x509.NewCertPool()
	var own tls.Certificate
	for i, s := range secrets {
		seed, err := hkdf.Key(sha256.New, s, nil, "sttcp link: key of the certificate authority, 1", ed25519.SeedSize)
		if err != nil {
			return nil, fmt.Errorf("derive key from cluster.secret_file: %w", err)
		}
		key := ed25519.NewKeyFromSeed(seed)
		ca, err := issue(authority(), authority(), key.Public(), key)
		if err == nil && i == 0 {
			own, err = newCertificate(self, ca, key)
		}
		if err != nil {
			return nil, fmt.Errorf("derive certificates from cluster.secret_file: %w", err)
		}
		pool.AddCert(ca)
	}
	return &Credentials{own, pool}, nil
}

func authority() *x509.Certificate {
	return &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "sttcp cluster"},
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
}

func newCertificate(name string, ca *x509.Certificate, key crypto.Signer) (tls.Certificate, error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 120))
	if err != nil {
		return tls.Certificate{}, err
	}
	leaf, err := issue(&x509.Certificate{
		SerialNumber: serial, Subject: pkix.Name{CommonName: name}, KeyUsage: x509.KeyUsageDigitalSignature,
	}, ca, public, key)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.Certificate{Certificate: [][]byte{leaf.Raw}, PrivateKey: private, Leaf: leaf}, nil
}

// issue signs the certificate c. It is valid from 1970 to 9999, because a node's clock may be wrong.
func issue(c, by *x509.Certificate, public crypto.PublicKey, key crypto.Signer) (*x509.Certificate, error) {
	c.NotBefore = time.Unix(0, 0)
	c.NotAfter = time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)
	der, err := x509.CreateCertificate(rand.Reader, c, by, public, key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// config returns the TLS configuration for a connection to the node named peer, or for incoming
// connections if peer is "". Certificates contain names of nodes, not of hosts, so VerifyConnection
// replaces Go's own verification.
func (c *Credentials) config(peer string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{"h2"}, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{c.own}, ClientAuth: tls.RequireAnyClientCert,
		InsecureSkipVerify: true,
		VerifyConnection: func(s tls.ConnectionState) error {
			err := verify(c.ca, s.PeerCertificates)
			if err == nil && peer != "" && !isNamed(s.PeerCertificates[0], peer) {
				err = fmt.Errorf("the peer is not %s", peer)
			}
			return err
		},
	}
}

func verify(ca *x509.CertPool, chain []*x509.Certificate) error {
	if len(chain) == 0 {
		return errors.New("no certificate")
	}
	_, err := chain[0].Verify(x509.VerifyOptions{Roots: ca, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return ErrForeign
	}
	return err
}

func isNamed(c *x509.Certificate, name string) bool {
	return name != "" && c.Subject.CommonName == name
}
