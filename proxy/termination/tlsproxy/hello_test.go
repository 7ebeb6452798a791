package tlsproxy

import (
	"crypto"
	"crypto/tls"
	"io"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/proxy/termination/keys"
)

func TestExactNameBeforeWildcard(t *testing.T) {
	wildcard, api := cert.New("*.example.org"), cert.New("api.example.org")
	b := newFixture(t, func(k *keys.TLS) { k.Certificates = []tls.Certificate{wildcard.Certificate, api.Certificate} })
	b.connect(api.Client())
	b.connect(&tls.Config{RootCAs: wildcard.Pool(), ServerName: "shop.example.org"})
}

func TestWeakClientsNeedLegacyAlgorithms(t *testing.T) {
	const gcm, cbc = tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA
	for name, tt := range map[string]struct {
		least          configs.TLSVersion
		hasLegacy      bool
		version, suite uint16
		isServed       bool
	}{
		"GCM":             {configs.TLS12, false, tls.VersionTLS12, gcm, true},
		"CBC":             {configs.TLS12, false, tls.VersionTLS12, cbc, false},
		"too old":         {configs.TLS13, false, tls.VersionTLS12, gcm, false},
		"legacy CBC":      {configs.TLS12, true, tls.VersionTLS12, cbc, true},
		"legacy, too old": {configs.TLS12, true, tls.VersionTLS10, cbc, false},
		"legacy TLS 1.0":  {configs.TLS10, true, tls.VersionTLS10, cbc, true},
	} {
		b := newFixture(t, func(k *keys.TLS) { k.LegacyAlgorithms = tt.hasLegacy })
		config := www.Client()
		config.MinVersion, config.MaxVersion, config.CipherSuites = tt.version, tt.version, []uint16{tt.suite}
		ours, theirs := b.pair()
		go func() { _ = tls.Client(ours, config).Handshake() }()
		_, _, err := Accept(b.Ctx, &client{conn: theirs}, ForClients(b.handler.keys, configs.TLSOptions{MinVersion: tt.least}))
		if (err == nil) != tt.isServed {
			t.Errorf("%s: %v", name, err)
		}
		for _, want := range []string{"tls.legacy_algorithms", tls.VersionName(tt.version), tls.CipherSuiteName(tt.suite)} {
			if err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("%s: the error %q lacks %q", name, err, want)
			}
		}
	}
}

func TestOldServerNeedsLegacyAlgorithms(t *testing.T) {
	for _, hasLegacy := range []bool{false, true} {
		b := newFixture(t, func(k *keys.TLS) { k.LegacyAlgorithms = hasLegacy })
		old := www.Server()
		old.MinVersion, old.MaxVersion = tls.VersionTLS10, tls.VersionTLS10
		ours, theirs := b.pair()
		go func() { _ = tls.Server(ours, old).Handshake() }()
		if err := tls.Client(theirs, b.handler.keys.ForServers("")).Handshake(); (err == nil) != hasLegacy {
			t.Errorf("with legacy algorithms %v: %v", hasLegacy, err)
		}
	}
}

// TestServersGetTheHello has a gateway with certificates for www and shop, whose tls.servers.name is www.
func TestServersGetTheHello(t *testing.T) {
	shop, other := cert.New("shop"), cert.New("other")
	for name, tt := range map[string]struct {
		asked, protocol string
		presented       cert.Cert
		speaks          []string
		wantName        string // "": the server gets no data
	}{
		"its own certificate":     {"shop", "h2", shop, []string{"h2"}, "shop"},
		"the common certificate":  {"shop", "http/1.1", www, []string{"h2", "http/1.1"}, "shop"},
		"a name that is not ours": {"other", "", www, nil, "www"},
		"another certificate":     {"shop", "", other, nil, ""},
		"an unknown authority":    {"shop", "", cert.New("shop"), nil, ""},
		"no HTTP/2":               {"www", "h2", www, nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixture(t, func(k *keys.TLS) {
				k.Certificates = append(k.Certificates, shop.Certificate)
				k.ServerCAs.AddCert(shop.Leaf)
				k.ServerCAs.AddCert(other.Leaf)
			})
			b.handler = New(b.handler.service, b.handler.keys, configs.TLSOptions{ALPN: []string{"h2", "http/1.1"}})
			config := &tls.Config{ServerName: tt.asked, InsecureSkipVerify: true}
			if tt.protocol != "" {
				config.NextProtos = []string{tt.protocol}
			}
			leg, server := b.reencryptor(b.connect(config).realClient, tt.presented)
			server = newPeer(server.tcp, tls.Server, &tls.Config{Certificates: []tls.Certificate{tt.presented.Certificate}, NextProtos: tt.speaks})
			_, _ = leg.Write([]byte("?")) // a leg that was reset shows below
			_, err := server.Read(make([]byte, 1))
			state := server.ConnectionState()
			if (err != nil) != (tt.wantName == "") || err == nil && (state.ServerName != tt.wantName || state.NegotiatedProtocol != tt.protocol) {
				t.Errorf("the server has the name %q, the protocol %q and the error %v", state.ServerName, state.NegotiatedProtocol, err)
			}
		})
	}
}

// TestEachSignatureHasAProcessor includes a client whose first key share the gateway refuses (RFC 8446, 4.1.4).
func TestEachSignatureHasAProcessor(t *testing.T) {
	b := newFixture(t, nil)
	accepted := make(chan *client, 1)
	b.handler.forClients.CurvePreferences = []tls.CurveID{tls.CurveP256}
	b.handler.forClients.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		signing := www.Certificate
		signing.PrivateKey = watchedKey{www.PrivateKey.(crypto.Signer), func() {
			if !(<-accepted).hasProcessor {
				t.Error("the handshake signs without a processor")
			}
		}}
		return &signing, nil
	}
	c := b.begin(www.Client())
	accepted <- c.accepted
	b.Must(c.client.Handshake())
	if !c.client.ConnectionState().HelloRetryRequest || len(accepted) > 0 {
		t.Error("the handshake has not taken the expected way")
	}
}

// watchedKey calls a function before it signs.
type watchedKey struct {
	crypto.Signer
	before func()
}

func (k watchedKey) Sign(random io.Reader, digest []byte, options crypto.SignerOpts) ([]byte, error) {
	k.before()
	return k.Signer.Sign(random, digest, options)
}
