package ftpproxy

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
)

func TestDownloadFailsOver(t *testing.T) {
	for backup, want := range map[string][2]string{"abcdef": {"226", "abcdef"}, "axcdef": {"451", "reset"}, "ab": {"451", "reset"}} {
		t.Run(backup, func(t *testing.T) {
			b := newFixture(t)
			b.servers[0].files.Store("f", "abc")
			b.servers[0].faults.Store("RETR", "die")
			b.servers[1].files.Store("f", backup)
			u := b.logIn()
			u.talk("TYPE I", "200", "CWD d", "200")
			if got := u.fetch(want[0]); got != want[1] {
				t.Errorf("the client has got %q", got)
			}
			for _, line := range []string{"PASS sesame", "TYPE I", "CWD /d"} {
				if _, has := b.servers[1].seen.Load(line); !has {
					t.Errorf("the backup has not got %s", line)
				}
			}
		})
	}
}

func TestUploadFailsOver(t *testing.T) {
	b := newFixture(t)
	u := b.logIn()
	u.store("old")
	b.check("old", 0, 1)
	b.servers[0].faults.Store("STOR", "die")
	u.store("new")
	b.check("new", 1)
}

// beginUpload returns when both servers have the first bytes.
func (u *user) beginUpload(content string) net.Conn {
	data := u.begin("STOR f")
	fmt.Fprint(data, content)
	labtest.WaitFor(u.t, func() bool { return u.servers[0].file("f") == content && u.servers[1].file("f") == content })
	return data
}

func TestCancelAndResume(t *testing.T) {
	u := newFixture(t).logIn()
	u.beginUpload("abc")
	u.talk("NOOP\r\n\xff\xf4\xff\xf2ABOR", "426", "", "200", "", "226", "REST 3", "350")
	u.store("def")
	u.check("abcdef", 0, 1)
	if _, has := u.servers[0].seen.Load("TYPE A"); has {
		t.Error("the gateway has guessed the server's default type")
	}
}

func TestRefusedRestartIsForgotten(t *testing.T) {
	u := newFixture(t).logIn()
	u.store("abc")
	u.servers[0].faults.Store("RETR", "550")
	u.talk("PASV", "227", "REST 2", "350", "RETR f", "550")
	u.store("xyz")
	u.check("xyz", 0, 1)
}

func TestKilledUploadCostsNoServer(t *testing.T) {
	u := newFixture(t).logIn()
	u.beginUpload("abc")
	u.kill()
	<-u.ended
	u.check("abc", 0, 1)
}

func TestOverlappingUploadsAreCompared(t *testing.T) {
	b := newFixture(t)
	alice, bob := b.logIn(), b.logInAs("bob")
	data := alice.beginUpload("abc")
	bob.store("xyz")
	b.check("xyz", 0, 1)
	b.servers[1].faults.Store("RETR", "550")
	alice.finish(data, "def")
	b.check("abcdef", 0)
}

func TestHungPrimary(t *testing.T) {
	b := newFixture(t)
	b.lagLimit = time.Second
	u := b.logIn()
	b.servers[0].faults.Store("", "hang")
	b.servers[0].faults.Store("NOOP", "hang")
	u.talk("NOOP", "200")
	b.check("", 0, 1)
}

func TestOnlyAnIdleTimeoutEndsTheSession(t *testing.T) {
	u := newFixture(t).logIn()
	u.servers[0].faults.Store("SYST", "421 Shutting down.")
	u.talk("SYST", "215")
	u.servers[1].latest.Load().send("421 Timeout.")
	u.talk("", "421 Timeout.")
	<-u.ended
}

func TestStrangerReachesNoBackup(t *testing.T) {
	b := newFixture(t)
	b.servers[0].faults.Store("PASS", "530")
	b.connect().talk("", "220", "USER a", "331", "PASS b", "530", "DELE f", "530", "PASV", "530", "CCC", "502",
		strings.Repeat("x", 1<<16), "500", "NOOP \rDELE f", "500", "NOOP", "200")
	b.servers[0].faults.Store("", "421 Full.")
	b.connect().talk("", "421 Full.")
	if _, wasReached := b.servers[1].seen.Load(""); wasReached {
		t.Error("the backup has got a connection")
	}
}

func TestDataConnectionsBelongToTheClient(t *testing.T) {
	u := newFixture(t).logIn()
	u.talk("PORT 127,0,0,3,200,0", "500", "PORT 127,0,0,1,0,25", "500", "STOR f", "425")
	at := u.passive()
	thief, data := u.dial(3, at), u.dial(1, at)
	fmt.Fprint(thief, "forged")
	u.talk("STOR f", "150")
	u.finish(data, "abc")

	l := listen()
	defer l.Close()
	u.talk(fmt.Sprintf("EPRT |1|127.0.0.1|%d|", l.Addr().(*net.TCPAddr).Port), "200", "RETR f", "150", "", "226")
	data, err := l.Accept()
	u.must(err)
	defer data.Close()
	if got, err := io.ReadAll(data); string(got) != "abc" || err != nil {
		t.Errorf("the client has got %q and %v", got, err)
	}
}

func TestServersSeeTheClientsTLS(t *testing.T) {
	b := newFixture(t)
	b.connect().talk("", "220", "PROT P", "503", "AUTH TLS\r\nUSER mallory", "421")
	u := b.connect()
	u.talk("", "220", "USER mallory", "331", "AUTH TLS", "234")
	u.startTLS()
	u.talk("PASS sesame", "230", "PBSZ 0", "200", "PROT P", "200")
	u.store("abc")
	b.check("abc", 0, 1)
	_, hasPlainUser := b.servers[1].seen.Load("USER mallory")
	if isEncrypted, _ := b.servers[1].seen.Load("PASS sesame"); isEncrypted != true || hasPlainUser {
		t.Error("the backup's login was not encrypted as a whole")
	}
	u.tls = certificate.Client()
	u.fetch("522")
	data := u.begin("STOR f").(*tls.Conn)
	b.must(data.Handshake())
	_ = data.CloseWrite() // the gateway may already have reset the connection
	u.talk("", "522")
	b.check("abc", 0, 1)
}

func TestImplicitTLS(t *testing.T) {
	b := newFixture(t)
	b.handler.isImplicit = true
	u := b.connect()
	u.startTLS()
	u.talk("", "220", "USER alice", "331", "PASS sesame", "230")
	u.store("abc")
	b.check("abc", 0, 1)
	if isEncrypted, _ := b.servers[1].seen.Load("PROT P"); isEncrypted != true {
		t.Error("the backup's data were not encrypted")
	}
}

func TestCertificateCannotBeEvaded(t *testing.T) {
	b := newFixture(t)
	b.handler.keys.ClientAuth = tls.RequireAndVerifyClientCert
	b.connect().talk("", "220", "FEAT", "211", "USER alice", "534", "AUTH TLS", "234")
}

// A line that grew beyond a server's limit could end in another command.
func TestSecurityCommandKeepsItsLength(t *testing.T) {
	u := newFixture(t).connect()
	u.talk("", "220", "AUTH TLS", "234")
	u.startTLS()
	line := "PBSZ " + strings.Repeat("\xe4", 2000)
	if u.talk(line, "2"); !u.servers[0].hasSeen(line) {
		t.Error("the server has received another line")
	}
}

// A server may read any argument as a number.
func TestNoBreakSpaceIsValueOfSetting(t *testing.T) {
	const setting = "SITE UMASK \u00a0"
	u := newFixture(t).logIn()
	if u.talk(setting, "200", "DELE f", "200"); !u.servers[1].hasSeen(setting) {
		t.Error("only the primary has the setting")
	}
}

func TestWritesFollowRenamedDirectory(t *testing.T) {
	u := newFixture(t).logIn()
	u.talk("CWD d", "200")
	u.servers[0].faults.Store("PWD", `257 "/e"`)
	u.talk("DELE f", "200")
	if _, has := u.servers[1].seen.Load("CWD /e"); !has {
		t.Error("the backup has deleted another file than the primary")
	}
}

// The thief shares the client's address, and reaches the passive port first.
func TestRefusedDataConnectionCannotResume(t *testing.T) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		for _, alpn := range [][]string{nil, {"ftp"}} {
			t.Run(fmt.Sprint(tls.VersionName(version), alpn), func(t *testing.T) {
				b := newFixture(t)
				b.handler = New(b, b.handler.keys, configs.TLSOptions{StartTLS: true, ALPN: alpn})
				u := b.connect()
				u.talk("", "220", "AUTH TLS", "234")
				u.startTLS()
				u.tls.MaxVersion, u.tls.NextProtos = version, alpn
				u.talk("USER alice", "331", "PASS sesame", "230", "PROT P", "200")
				u.store("secret")
				client, thief := u.tls, u.tls.Clone()
				thief.ClientSessionCache = tls.NewLRUClientSessionCache(1)
				u.tls = thief
				u.fetch("522")
				u.fetch("522")
				u.tls = client
				u.fetch("226")
			})
		}
	}
}

func TestLoginEndsWithAnyCompletion(t *testing.T) {
	b := newFixture(t)
	b.atBoth("ACCT", "202 No account is needed.")
	b.atBoth("PASS", "202 No password is needed.\r\n") // and an empty line
	u := b.connect()
	u.talk("", "220", "USER alice", "331", "ACCT x", "202", "PASV", "530", "PASS x", "202")
	u.store("abc")
	b.check("abc", 0, 1)
}
