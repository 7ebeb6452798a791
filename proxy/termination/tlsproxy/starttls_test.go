package tlsproxy

import (
	"crypto/tls"
	"errors"
	"io"
	"syscall"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/proxy/termination/keys"
	"sttcp/proxy/types/conn"
)

const greeting, request, consent, refusal, password = "220 hi\r\n", "STARTTLS\r\n", "220-go\r\n220 on\r\n", "454 no\r\n", "AUTH PLAIN x\r\n"

// greeted returns a client of SMTP with tls.starttls that has got its greeting.
func greeted(t *testing.T, change func(*keys.TLS)) (*fixture, *served) {
	b := newFixture(t, change)
	b.handler.options = configs.TLSOptions{StartTLS: true, Protocol: configs.ProtocolSMTP}
	c := b.begin(www.Client())
	b.pass(c.plane, c.client.tcp, []byte(greeting))
	return b, c
}

// ask passes STARTTLS and its answer.
func (f *fixture) ask(client, server io.ReadWriter, answer string) {
	f.Helper()
	f.pass(client, server, []byte(request))
	f.pass(server, client, []byte(answer))
}

func (f *fixture) send(w io.Writer, text string) {
	f.Helper()
	_, err := io.WriteString(w, text)
	f.Must(err)
}

// wantOnlyReset expects a reset without any bytes before it.
func (f *fixture) wantOnlyReset(r io.Reader) {
	f.Helper()
	got := make([]byte, 100)
	if n, err := r.Read(got); !errors.Is(err, syscall.ECONNRESET) {
		f.Fatalf("got %q and %v, want a reset", got[:n], err)
	}
}

// after returns the stream on which a peer continues after an answer.
func (p *peer) after(answer string) io.ReadWriter {
	if answer == consent {
		return p
	}
	return p.tcp
}

// TestStartTLSNeedsTheSameAnswer plays a slow backup, whose re-encryptor has the password before the server has answered.
func TestStartTLSNeedsTheSameAnswer(t *testing.T) {
	for _, toClient := range []string{consent, refusal} {
		for _, ofServer := range []string{consent, refusal} {
			t.Run(toClient[:3]+" and "+ofServer[:3], func(t *testing.T) {
				b, c := greeted(t, nil)
				b.ask(c.client.tcp, c.plane, toClient)
				b.pass(c.client.after(toClient), c.plane, []byte(password))

				leg, server := b.reencryptor(c.realClient, www)
				b.pass(server.tcp, leg, []byte(greeting))
				b.send(leg, request+password)
				b.pass(io.Discard, server.tcp, []byte(request))
				b.send(server.tcp, ofServer)
				if toClient == ofServer {
					b.pass(io.Discard, server.after(ofServer), []byte(password))
				} else {
					b.wantOnlyReset(server.after(ofServer))
				}
			})
		}
	}
}

func TestStartTLSInjectedCommand(t *testing.T) {
	b, c := greeted(t, nil)
	b.send(c.client.tcp, request+password)
	b.wantOnlyReset(c.plane)
	b.wantEnd(c, conn.EndClientReset)

	b, c = greeted(t, nil)
	b.ask(c.client.tcp, c.plane, consent)
	b.send(c.client.tcp, password)
	b.wantOnlyReset(c.plane)
	b.wantEnd(c, conn.EndClientReset)
}

func TestStartTLSFalseServer(t *testing.T) {
	for answer, presented := range map[string]cert.Cert{consent + "250 injected\r\n": www, consent: cert.New("www")} {
		b, c := greeted(t, nil)
		leg, server := b.reencryptor(c.realClient, presented)
		b.pass(server.tcp, leg, []byte(greeting))
		b.pass(leg, server.tcp, []byte(request))
		b.send(server.tcp, answer)
		if server.Handshake() == nil {
			t.Errorf("the stand-in has shaken hands after %q", answer)
		}
		b.wantOnlyReset(leg)
	}
}

func TestStartTLSEncryptsAnEarlyReply(t *testing.T) {
	b, c := greeted(t, nil)
	b.pass(c.client.tcp, c.plane, []byte(request))
	b.send(c.plane, consent+"421 bye\r\n")
	b.pass(io.Discard, c.client.tcp, []byte(consent))
	b.pass(io.Discard, c.client, []byte("421 bye\r\n"))
}

func TestStartTLSWithRequiredCertificate(t *testing.T) {
	require := func(k *keys.TLS) { k.ClientCAs, k.ClientAuth = www.Pool(), tls.RequireAndVerifyClientCert }
	b, c := greeted(t, require)
	b.send(c.client.tcp, "EHLO c\r\nMAIL FROM:<>")
	b.pass(io.Discard, c.plane, []byte("EHLO c\r\n"))
	b.send(c.client.tcp, "\r\n")
	b.wantOnlyReset(c.plane)

	b, c = greeted(t, require)
	b.ask(c.client.tcp, c.plane, consent)
	_, _ = io.WriteString(c.client, password) // with TLS 1.3, the client may learn of its failure only later
	b.wantOnlyReset(c.plane)

	b, c = greeted(t, require)
	b.ask(c.client.tcp, c.plane, consent)
	config := www.Client()
	config.Certificates = []tls.Certificate{www.Certificate}
	b.pass(tls.Client(c.client.tcp, config), c.plane, []byte(password))
}

func TestAcceptComputesWithAProcessor(t *testing.T) {
	b := newFixture(t, nil)
	ours, theirs := b.pair()
	accepted, peer := &client{conn: theirs}, tls.Client(ours, www.Client())
	config, hadProcessor := www.Server(), false
	config.VerifyConnection = func(tls.ConnectionState) error { hadProcessor = accepted.hasProcessor; return nil }
	go func() { _ = peer.Handshake() }() // its next write returns the error too
	secure, _, err := Accept(b.Ctx, accepted, config)
	b.Must(err)
	b.pass(peer, secure, []byte("?"))
	b.pass(secure, peer, []byte("!"))
	if !hadProcessor || accepted.hasProcessor {
		t.Errorf("a processor during the handshake: %v; afterwards: %v", hadProcessor, accepted.hasProcessor)
	}
}
