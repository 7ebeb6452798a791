package starttls

import (
	"slices"
	"strings"
	"testing"

	"sttcp/configs"
)

const smtp, imap = configs.ProtocolSMTP, configs.ProtocolIMAP

// outcome is what a Recogniser has made of a conversation.
type outcome struct {
	phase        Phase
	attempts     int
	hasBegunWork bool
	left         string // the bytes that it has not consumed
}

// In these conversations, the server begins, "|" passes the turn to the other side, and ";" stands for CR LF.
var conversations = map[string]struct {
	protocol configs.Protocol
	text     string
	want     outcome
}{
	"replies of several lines": {smtp, "220-a;220 b;|EHLO c;|250-a;250 STARTTLS;|starttls;|220-a;220;", outcome{Accepted, 1, false, ""}},
	"unfinished consent":       {smtp, "220 a;|STARTTLS;|220-a;220 b", outcome{Asked, 1, false, ""}},
	"greeting is no consent":   {smtp, "|STARTTLS;|220 a;", outcome{Asked, 1, false, ""}},
	"after pipelined commands": {smtp, "220 a;|NOOP;STARTTLS\n|250 a;220 b;", outcome{Accepted, 1, false, ""}},
	"refusal":                  {smtp, "220 a;|STARTTLS;|454 no;|MAIL FROM:<>;", outcome{Commands, 1, true, ""}},
	"second attempt":           {smtp, "220 a;|STARTTLS;|503 no;|STARTTLS;|220 b;", outcome{Accepted, 2, false, ""}},
	"injected command":         {smtp, "220 a;|STARTTLS;RSET;", outcome{Asked, 1, false, "RSET\r\n"}},
	"injected reply":           {smtp, "220 a;|STARTTLS;|220 b;250 c;", outcome{Accepted, 1, false, "250 c\r\n"}},
	"line of a mail":           {smtp, "220 a;|DATA;|354 b;|..;STARTTLS;x;", outcome{InMail, 0, true, ""}},
	"after a mail":             {smtp, "220 a;|DATA;|354 b;|x;.;STARTTLS;|250 c;220 d;", outcome{Accepted, 1, true, ""}},
	"chunk of a mail":          {smtp, "220 a;|BDAT 13;STARTTLS;x;", outcome{Opaque, 0, true, ""}},
	"hidden command":           {smtp, "220 a;|NOOP \rMAIL FROM:<>;", outcome{Opaque, 0, true, ""}},
	"endless line":             {smtp, "220 a;|NOOP " + strings.Repeat("x", longestLine), outcome{Opaque, 0, true, ""}},

	"UTF-8 in an argument":   {smtp, "220 a;|EHLO Å\u00a0\xff;|250 Å\u00a0b;|STARTTLS;|220 c;", outcome{Accepted, 1, false, ""}},
	"further spaces":         {smtp, "220 a;| EHLO  b;|250 c;|STARTTLS ;|220 d;", outcome{Accepted, 1, false, ""}},
	"Unicode space in verb":  {smtp, "220 a;| NOOP\u00a0x;", outcome{Opaque, 0, true, ""}},
	"Unicode letter in verb": {smtp, "220 a;|ſTARTTLS;", outcome{Opaque, 0, true, ""}},
	"invalid UTF-8 in verb":  {smtp, "220 a;|DATA\xa0;", outcome{Opaque, 0, true, ""}},
	"tab":                    {smtp, "220 a;|NOOP\tx;", outcome{Opaque, 0, true, ""}},
	"Unicode space in reply": {smtp, "220 a;|STARTTLS;|220\u00a0b;", outcome{Asked, 1, false, ""}},

	"IMAP":               {imap, "* OK a;|a CAPABILITY;b STARTTLS;|* CAPABILITY x;a OK;* OK y;b ok;", outcome{Accepted, 1, false, ""}},
	"IMAP refusal":       {imap, "* OK a;|a NOOP;a STARTTLS;|a OK;a BAD;", outcome{Commands, 1, false, ""}},
	"IMAP invalid tag":   {imap, "* OK a;|] STARTTLS;|* BAD tag;", outcome{Commands, 1, false, ""}},
	"IMAP refused login": {imap, "* OK a;|a LOGIN b c;|a NO;|b STARTTLS;|b OK;", outcome{Accepted, 1, true, ""}},
	"IMAP literal":       {imap, "* OK a;|a LOGIN b {12+};a STARTTLS;;|a OK;", outcome{Opaque, 0, true, ""}},

	"IMAP UTF-8 in an argument":   {imap, "* OK a;|1.a ID (\"os\" \"Å\u00a0\");|1.a OK;|. STARTTLS;|. OK;", outcome{Accepted, 1, false, ""}},
	"IMAP no-break space in tag":  {imap, "* OK a;|a\u00a0NOOP LOGIN b c;", outcome{Opaque, 0, true, ""}},
	"IMAP em space in tag":        {imap, "* OK a;|a\u2003ID LOGIN b c;", outcome{Opaque, 0, true, ""}},
	"IMAP tag that hides a login": {imap, "* OK a;|a\xa0LOGIN\xa0b\xa0c NOOP;", outcome{Opaque, 0, true, ""}},
	"IMAP quoted tag":             {imap, "* OK a;|\"a NOOP b\" LOGIN c d;", outcome{Opaque, 0, true, ""}},
	"IMAP empty tag":              {imap, "* OK a;| LOGIN id b;", outcome{Opaque, 0, true, ""}},
	"IMAP Unicode letter in verb": {imap, "* OK a;|a ıd NIL;", outcome{Opaque, 0, true, ""}},
	"IMAP space after a literal":  {imap, "* OK a;|a ID {7+} ;", outcome{Opaque, 0, true, ""}},
}

// play passes a conversation to a new Recogniser, in pieces of at most size bytes.
func play(t *testing.T, protocol configs.Protocol, text string, size int) outcome {
	r, left := New(protocol), ""
	readers := []func([]byte) int{r.ReadReplies, r.ReadRequests}
	for i, turn := range strings.Split(strings.ReplaceAll(text, ";", "\r\n"), "|") {
		for piece := range slices.Chunk([]byte(turn), size) {
			left += string(piece[readers[i%2](piece):])
			if max(len(r.request), len(r.reply)) > longestLine {
				t.Fatal("the recogniser keeps too much")
			}
		}
	}
	return outcome{r.Phase(), r.Attempts(), r.HasBegunWork(), left}
}

func TestConversations(t *testing.T) {
	for name, c := range conversations {
		for size := 1; size <= len(c.text); size++ {
			if got := play(t, c.protocol, c.text, size); got != c.want {
				t.Errorf("%s, in pieces of %d bytes: got %+v, want %+v", name, size, got, c.want)
				break
			}
		}
	}
}

// FuzzRecogniser checks that the size of the pieces changes nothing, and that TLS begins only on request.
func FuzzRecogniser(f *testing.F) {
	for _, c := range conversations {
		f.Add(c.text, uint8(0))
	}
	f.Fuzz(func(t *testing.T, text string, size uint8) {
		for _, protocol := range []configs.Protocol{smtp, imap} {
			whole, split := play(t, protocol, text, 2*len(text)+1), play(t, protocol, text, int(size)+1)
			if whole != split {
				t.Errorf("%s: at once %+v, but in pieces %+v", protocol, whole, split)
			}
			if hasStopped := whole.phase == Accepted || whole.left != ""; hasStopped && whole.attempts == 0 {
				t.Errorf("%s: %+v without a request", protocol, whole)
			}
		}
	})
}
