package ftpproxy

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"strings"
	"syscall"
	"testing"
)

// TestUploadWithoutSession checks that no server receives the command of an upload whose data connection is refused.
func TestUploadWithoutSession(t *testing.T) {
	for name, c := range map[string]struct {
		isPlaintext, admitsStrangers bool // the servers
		forbidden                    []string
		hasSessionIDs                bool // the client
		want                         string
	}{
		"plaintext servers":              {isPlaintext: true, want: "522"},
		"strict servers":                 {want: "522"},
		"strict servers, no listings":    {forbidden: []string{"LIST"}, want: "522"},
		"lenient servers":                {admitsStrangers: true, want: "226"},
		"lenient servers, no listings":   {admitsStrangers: true, forbidden: []string{"LIST"}, want: "226"},
		"lenient servers, no downloads":  {admitsStrangers: true, forbidden: []string{"LIST", "RETR"}, want: "226"},
		"session IDs, plaintext servers": {hasSessionIDs: true, isPlaintext: true, want: "522"},
		"session IDs, strict servers":    {hasSessionIDs: true, want: "522"},
		"session IDs, no downloads":      {hasSessionIDs: true, forbidden: []string{"LIST", "RETR"}, want: "522"},
		"session IDs, lenient servers":   {hasSessionIDs: true, admitsStrangers: true, want: "226"},
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixture(t)
			if c.isPlaintext {
				b.handler.keys.ServerCAs = nil
			}
			for _, s := range b.servers {
				s.files.Store("f", "yesterday")
				s.admitsStrangers.Store(c.admitsStrangers)
			}
			for _, verb := range c.forbidden {
				b.atBoth(verb, "550 Permission denied.")
			}
			u := b.logInWithTLS12(!c.hasSessionIDs)
			u.tls = certificate.Client()
			data := tls.Client(u.dial(1, u.passive()), u.tls)
			if !c.hasSessionIDs || !c.isPlaintext { // otherwise the first reply is the refusal
				u.talk("STOR f", "150")
				_, _ = io.WriteString(data, "today") // a refusal is a reset
				_ = data.CloseWrite()
			} else {
				u.send("STOR f")
			}
			u.talk("", c.want, "NOOP", "200")
			if c.want == "226" {
				b.check("today", 0, 1)
				return
			}
			b.check("yesterday", 0, 1)
			if b.servers[0].hasSeen("STOR f") || b.servers[1].hasSeen("STOR f") {
				t.Error("a server has received the command, at which it truncates the file")
			}
		})
	}
}

// TestRefusalOfServerReachesClient imitates Python's ftplib, which reads the reply only after it has sent the whole file, and has
// received the close_notify.
func TestRefusalOfServerReachesClient(t *testing.T) {
	b := newFixture(t)
	b.atBoth("STOR", "553 Could not create file.")
	u := b.logInWithTLS12(true)
	data := u.begin("STOR f").(*tls.Conn)
	_, err := data.Write(bytes.Repeat([]byte("x"), 16<<20))
	b.must(err)
	b.must(data.CloseWrite())
	_, err = io.ReadAll(data)
	b.must(err)
	u.talk("", "553")
	b.atBoth("STOR", nil)
	u.store("today")
	b.check("today", 0, 1)
}

// TestRefusalPrecedesTheEndOfData imitates lftp, which reads replies while it sends.
func TestRefusalPrecedesTheEndOfData(t *testing.T) {
	b := newFixture(t)
	b.atBoth("STOR", "553 Could not create file.")
	u := b.logInWithTLS12(true)
	data := u.begin("STOR f").(*tls.Conn)
	b.must(data.Handshake())
	u.talk("", "553")
	u.passive()
	if _, err := io.ReadAll(data); err == nil {
		t.Error("the refused data connection ends gracefully, although its client has not closed it")
	}
}

func TestUniqueNameReachesClient(t *testing.T) {
	b := newFixture(t)
	b.legs = 1
	u := b.logInWithTLS12(true)
	data := u.begin("STOU").(*tls.Conn)
	b.must(data.Handshake())
	b.must(data.CloseWrite())
	if reply := u.talk("", "226"); !strings.HasPrefix(string(reply), "226-FILE: unique\r\n226") {
		t.Errorf("the reply is %q", reply)
	}
}

// TestRefusedConnectionIsReset checks that a client does not get to keep the void ticket of its refused connection.
func TestRefusedConnectionIsReset(t *testing.T) {
	b := newFixture(t)
	u := b.logInWithTLS12(true)
	u.tls = certificate.Client()
	if _, err := io.ReadAll(u.begin("STOR f")); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the data connection ends with %v", err)
	}
	u.talk("", "522")
}
