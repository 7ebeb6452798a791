package ftpproxy

import (
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/proxy/termination/ftpproxy/wire"
)

// missingFileReplies are the ways in which servers answer MDTM for a file that does not exist.
var missingFileReplies = map[string]func(name string) string{
	"named":            func(name string) string { return "550 " + name + ": No such file or directory" },
	"named in 2 lines": func(name string) string { return "550-" + name + ": No such file or directory\r\n550 End" },
	"nameless":         func(string) string { return "550 Could not get file modification time." },
	"nameless 3 lines": func(string) string { return "550-No such file.\r\n Win32 error\r\n550 End" },
	"unknown command":  func(string) string { return "502 Command not implemented." },
}

// Each reply has a name that ends it early. The further lines pass for the replies to PASV and STOR, or for a refusal.
func TestNamesDoNotPassForReplies(t *testing.T) {
	other := listen() // another program on the servers
	t.Cleanup(func() { other.Close() })
	port := wire.PassiveReply(wire.Command{}, other.Addr().(*net.TCPAddr).AddrPort())
	for _, forged := range []string{string(port) + "\r\n150 x\r\n226 x", "550 x", "421 x", "x"} {
		for name, c := range map[string]struct {
			command, code string
			reply         any
		}{
			"slow listing":  {"STAT d", "213", splitReply{"213-STAT\r\n213 x", forged + "\r\n213 End."}},
			"facts":         {"MLST", "250", "250-Start of /d\n250 x\r\n" + forged + "\r\n250 End."},
			"error":         {"SIZE l", "550", "550 /d\r\n" + forged + ": not a file"},
			"write":         {"MKD l/e", "257", "257 \"/d\n" + forged + "/e\" created"},
			"long facts":    {"MLST", "250", splitReply{"250-Start\r\n /" + strings.Repeat("d\n", 250) + "250 x", forged + "\r\n250 End."}},
			"two segments":  {"PWD", "257", splitReply{"257 \"/" + strings.Repeat("d", 500), forged + "\""}},
			"padded by CRs": {"PWD", "257", splitReply{"257 \"/" + strings.Repeat("\r", 500), forged + "\""}},
		} {
			for style, noSuchFile := range missingFileReplies {
				t.Run(fmt.Sprintf("%s/%.3s/%s", name, forged, style), func(t *testing.T) {
					u := newFixture(t).logIn()
					u.atBoth("MDTM", noSuchFile)
					u.servers[0].faults.Store(wire.ParseCommand(c.command).Verb, c.reply)
					reply := u.talk(c.command, c.code)
					if lines := strings.Split(forged, "\r\n"); !strings.Contains(string(reply), lines[len(lines)-1]) {
						t.Fatalf("the client has received only %.99q", reply)
					}
					u.store("abc")
					u.check("abc", 0, 1)
				})
			}
		}
	}
}

// The gateway itself asks for the directory in a write, where the loss of a leg would make the server stale.
func TestNameInWriteCostsNoServer(t *testing.T) {
	u := newFixture(t).logIn()
	u.talk("CWD d", "200")
	u.servers[0].faults.Store("PWD", "257 \"/d\r\n421 x\" is the directory")
	u.store("abc")
	u.check("abc", 0, 1)
}

// The server accepts no second login, as with a one-time password.
func TestListingKeepsTheSession(t *testing.T) {
	for _, refused := range []string{"NOOP", "SYST"} {
		t.Run(refused, func(t *testing.T) {
			const listing = "213-STAT\r\n-rw-r--r-- f\r\n213 End."
			u := newFixture(t).logIn()
			u.store("abc")
			u.atBoth("PASS", "530")
			u.atBoth(refused, "550 Permission denied.")
			u.atBoth("STAT", listing)
			data := u.dial(1, u.passive())
			if got := u.talk("REST 3", "350", "RNFR e", "350", "STAT d", "213"); got != listing {
				t.Errorf("the listing is %q", got)
			}
			u.talk("RNTO g", "200", "STOR f", "150")
			u.finish(data, "def")
			u.check("abcdef", 0, 1)
		})
	}
}

// A fence is slow, and servers may ban a client for so many commands.
func TestOrdinaryRepliesNeedNoFence(t *testing.T) {
	u := newFixture(t).logIn()
	u.atBoth("SYST", func() { t.Error("a server has received a fence") })
	u.atBoth("MLST", "250-Start of f\r\n type=file;size=3; /f\r\n250 End.")
	u.atBoth("CWD", strings.Repeat("250-Welcome to this folder.\r\n", 30)+"250 Directory successfully changed.")
	u.talk("MLST f", "250", "CWD d", "250")
	u.store("abc")
	u.check("abc", 0, 1)
}

// A long reply arrives unchanged. Only a server that does not repeat the name of a missing file needs the slow fence.
func TestLongPaths(t *testing.T) {
	for style, noSuchFile := range missingFileReplies {
		t.Run(style, func(t *testing.T) {
			u := newFixture(t).logIn()
			u.atBoth("MDTM", noSuchFile)
			var hasFence atomic.Bool
			u.atBoth("SYST", func() { hasFence.Store(true) })
			path := strings.Repeat("/folder", 100)
			for _, c := range []struct{ verb, reply string }{
				{"MLST", "250-Start of list for " + path + "\r\n type=file;size=3; " + path + "\r\n250 End of list"},
				{"SIZE", "550 " + path + ": not a regular file"},
				{"STAT", "213-Status of " + path + ":\r\n -rw-r--r-- f\r\n213 End of status"},
			} {
				u.atBoth(c.verb, c.reply)
				if got := u.talk(c.verb+" "+path, c.reply[:3]); string(got) != c.reply {
					t.Errorf("the reply to %s is %q", c.verb, got)
				}
			}
			if isNamed := strings.HasPrefix(style, "named"); hasFence.Load() == isNamed {
				t.Errorf("the server has received a fence: %v", hasFence.Load())
			}
			u.talk("PWD", "257")
		})
	}
}

func TestServerThatRefusesTheFenceGetsNewLeg(t *testing.T) {
	b := newFixture(t)
	b.lagLimit = time.Second
	b.atBoth("NOOP", "550")
	b.atBoth("SYST", "550")
	b.atBoth("STAT", splitReply{"213-STAT\r\n213 x", "550 x"})
	b.logIn().talk("STAT d", "213", "PWD", "257")
}

// A server that ends a line at CR replies twice to the gateway's question about that.
func TestSecondReplyToCRIsNoticed(t *testing.T) {
	u := newFixture(t).logIn()
	u.atBoth("", "200\r\n200") // the server's parser has no verb for such a line
	u.talk("DELE a\rb", "500")
}
