package keys

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"sttcp/configs"
)

// TLS contains the parsed files of a service with `tls`.
type TLS struct {
	Certificates []tls.Certificate // the first is the default if no name matches; Leaf is always set
	ClientCAs    *x509.CertPool    // nil: clients are not asked for a certificate
	ClientAuth   tls.ClientAuthType
	ServerCAs    *x509.CertPool // if nil, connections to the servers are plaintext
	ServerName   string         // if empty, ServerCAs holds the servers' own certificates

	LegacyAlgorithms bool // see configs.ServiceTLS
}

// LegacyCipherSuites returns the cipher suites of tls.legacy_algorithms: all that crypto/tls implements. crypto/tls chooses the
// strongest suite that the peer supports.
func LegacyCipherSuites() (ids []uint16) {
	for _, suite := range slices.Concat(tls.CipherSuites(), tls.InsecureCipherSuites()) {
		ids = append(ids, suite.ID)
	}
	return ids
}

// admitLegacyServers lets the configuration of a connection to a server use TLS 1.0 and weak cipher suites.
func admitLegacyServers(config *tls.Config) {
	config.MinVersion = tls.VersionTLS10
	config.CipherSuites = LegacyCipherSuites()
}

// ForHealthChecks reads the files that a service's health checks need, and returns their configuration. The result is nil for
// plaintext checks.
func ForHealthChecks(service *configs.Service) (*tls.Config, error) {
	if !service.ChecksByTLS() {
		return nil, nil
	}
	if service.Health.TLS != nil {
		return forCheckTLS(service.Health.TLS, service.TLS != nil && service.TLS.LegacyAlgorithms)
	}
	parsed, err := LoadTLS(service)
	if err != nil {
		return nil, err
	}
	return parsed.ForChecks(service.TLS.ALPN), nil
}

// forCheckTLS returns the TLS configuration for health.tls. It replaces the certificate verification of crypto/tls, which
// does not work without a server name.
func forCheckTLS(keys *configs.CheckTLS, hasLegacyAlgorithms bool) (*tls.Config, error) {
	config := &tls.Config{ServerName: keys.Name, InsecureSkipVerify: true}
	if hasLegacyAlgorithms {
		admitLegacyServers(config)
	}
	if keys.Verify == configs.VerifyNone {
		return config, nil
	}
	var r fileReader
	file := r.read("health.tls.ca", keys.CA)
	if r.err != nil {
		return nil, r.err
	}
	authorities, err := file.pool()
	if err != nil {
		return nil, err
	}
	expected := &TLS{ServerCAs: authorities, ServerName: keys.Name}
	config.VerifyConnection = func(state tls.ConnectionState) error { return expected.verifyServer(state, keys.Name) }
	return config, nil
}

// ForChecks returns a new TLS configuration for health checks of a service with tls.servers, or nil if the servers use
// plaintext. The check offers ALPN only if alpn (tls.alpn) has exactly one entry, because it must know the protocol in advance.
func (t *TLS) ForChecks(alpn []string) *tls.Config {
	if t.ServerCAs == nil {
		return nil
	}
	config := t.ForServers("")
	if len(alpn) == 1 {
		config.NextProtos = alpn
	}
	return config
}

// ForServers returns a new TLS configuration for a connection to a server. It sends clientsName as SNI, or t.ServerName if
// clientsName is empty. The server's certificate may be valid for either name. Without t.ServerName, names do not matter.
func (t *TLS) ForServers(clientsName string) *tls.Config {
	config := &tls.Config{RootCAs: t.ServerCAs, ServerName: cmp.Or(clientsName, t.ServerName)}
	if t.LegacyAlgorithms {
		admitLegacyServers(config)
	}
	switch {
	case t.ServerName == "":
		config.InsecureSkipVerify = true // crypto/tls needs a name
		config.VerifyConnection = t.verifyListed
	case config.ServerName != t.ServerName:
		config.InsecureSkipVerify = true // crypto/tls accepts only the name that it sent
		config.VerifyConnection = func(state tls.ConnectionState) error { return t.verifyServer(state, clientsName) }
	}
	return config
}

var errNotListed = errors.New("without tls.servers.name, the server's own certificate must be in tls.servers.ca")

// verifyListed accepts a valid certificate that is itself in ServerCAs. A signature by a certificate of that pool is not
// enough, because a CA also signs certificates for third parties.
func (t *TLS) verifyListed(state tls.ConnectionState) error {
	chains, err := state.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: t.ServerCAs})
	if slices.ContainsFunc(chains, func(chain []*x509.Certificate) bool { return len(chain) == 1 }) {
		return nil
	}
	if _, isInvalid := errors.AsType[x509.CertificateInvalidError](err); !isInvalid {
		err = errNotListed
	}
	return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
}

// verifyServer verifies a server's chain as crypto/tls does, but accepts two names.
func (t *TLS) verifyServer(state tls.ConnectionState, clientsName string) error {
	if state.DidResume { // the cache holds only verified sessions
		return nil
	}
	leaf := state.PeerCertificates[0] // crypto/tls refuses a server without one
	options := x509.VerifyOptions{Roots: t.ServerCAs, Intermediates: x509.NewCertPool(), DNSName: t.ServerName}
	if leaf.VerifyHostname(clientsName) == nil {
		options.DNSName = clientsName
	}
	for _, certificate := range state.PeerCertificates[1:] {
		options.Intermediates.AddCert(certificate)
	}
	_, err := leaf.Verify(options)
	return err
}

// Covers reports whether any of the certificates is valid for name, including by a wildcard.
func (t *TLS) Covers(name string) bool {
	return slices.ContainsFunc(t.Certificates, func(c tls.Certificate) bool { return c.Leaf.VerifyHostname(name) == nil })
}

// WithExactName implements tls.Config.GetCertificate. It returns a certificate that matches the requested name exactly, without
// a wildcard. If it returns none, crypto/tls chooses the first one that suits the client.
func (t *TLS) WithExactName(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	isAsked := func(name string) bool { return strings.EqualFold(name, hello.ServerName) }
	for i := range t.Certificates {
		if c := &t.Certificates[i]; slices.ContainsFunc(c.Leaf.DNSNames, isAsked) && hello.SupportsCertificate(c) == nil {
			return c, nil
		}
	}
	return nil, nil
}

// LoadTLS reads and parses the files of a service with `tls`.
func LoadTLS(service *configs.Service) (*TLS, error) {
	files, err := Read(service)
	if err != nil {
		return nil, err
	}
	return files.TLS()
}

func (f *Files) readTLS(config *configs.ServiceTLS) error {
	f.LegacyAlgorithms = config.LegacyAlgorithms
	var r fileReader
	addPair := func(prefix, cert, key string) {
		f.Certificates = append(f.Certificates, KeyPair{*r.read(prefix+".cert", cert), *r.read(prefix+".key", key)})
	}
	addPair("tls", config.Cert, config.Key)
	for i, further := range config.SNI {
		addPair(fmt.Sprintf("tls.sni[%d]", i), further.Cert, further.Key)
	}
	if config.Clients != nil {
		f.ClientCAs = r.read("tls.clients.ca", config.Clients.CA)
		f.ClientsVerify = config.Clients.Verify
	}
	if config.Servers != nil {
		f.ServerCAs = r.read("tls.servers.ca", config.Servers.CA)
		f.ServerName = config.Servers.Name
	}
	if r.err != nil {
		return r.err
	}
	_, err := f.TLS()
	return err
}

// TLS parses the files of a service with `tls`.
func (f *Files) TLS() (*TLS, error) {
	parsed := &TLS{ServerName: f.ServerName, LegacyAlgorithms: f.LegacyAlgorithms}
	for _, pair := range f.Certificates {
		certificate, err := pair.parse()
		if err != nil {
			return nil, err
		}
		parsed.Certificates = append(parsed.Certificates, certificate)
	}
	var err error
	if f.ClientCAs != nil {
		parsed.ClientAuth = tls.RequireAndVerifyClientCert
		if f.ClientsVerify == configs.VerifyOptional {
			parsed.ClientAuth = tls.VerifyClientCertIfGiven
		}
		if parsed.ClientCAs, err = f.ClientCAs.pool(); err != nil {
			return nil, err
		}
	}
	if f.ServerCAs != nil {
		if parsed.ServerCAs, err = f.ServerCAs.pool(); err != nil {
			return nil, err
		}
	}
	return parsed, nil
}

// encryptedPEM matches the label of an encrypted key (RFC 7468, 11), or its header in the older format (RFC 1421, 4.6.1.1).
var encryptedPEM = regexp.MustCompile(`BEGIN ENCRYPTED PRIVATE KEY|Proc-Type: 4,ENCRYPTED`)

func (p *KeyPair) parse() (tls.Certificate, error) {
	if _, err := p.Cert.certificates(); err != nil {
		return tls.Certificate{}, err
	}
	if encryptedPEM.Match(p.Key.Data) {
		return tls.Certificate{}, p.Key.errorf("has a passphrase; make a copy without one: openssl pkey -in %s -out FILE", p.Key.Path)
	}
	if _, err := p.Key.blocks(); err != nil {
		return tls.Certificate{}, err
	}
	certificate, err := tls.X509KeyPair(p.Cert.Data, p.Key.Data)
	if err != nil {
		return tls.Certificate{}, p.Key.errorf("does not match the certificate %s (%w); "+
			"use the private key for that file's first certificate, in PEM", p.Cert.Path, err)
	}
	return certificate, nil
}
