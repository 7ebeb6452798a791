package ftpproxy

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/termination/ftpproxy/mirror"
)

func TestCommandsThatMeetAnUpload(t *testing.T) {
	for _, dialogue := range [][]string{
		{"DELE f", "200"},
		{"RNFR f", "350", "RNTO g", "200"},
		{"RNFR g", "350", "RNTO link/F", "200"},
		{"SITE CPFR f", "350", "SITE CPTO g", "200"},
		{"SITE  CPFR g", "350", "site  cpto f", "200"},
		{"SITE CPFR /d/", "350", "SITE CPTO e", "200"},
		{"SITE COPY f g", "200"},
		{"SITE CHMOD 600 f", "200"},
		{"MFMT 20260101120000 f", "200", "MKD f", "200", "RMD f", "200"},
		{"DELE g", "200", "MKD /d", "200", "RNFR /d", "350", "RNTO /e", "200"},
	} {
		t.Run(strings.Join(dialogue, " "), func(t *testing.T) {
			b := newFixture(t)
			alice := b.logIn()
			alice.talk("CWD d", "200")
			data := alice.beginUpload("abc")
			b.logInAs("bob").talk(dialogue...)
			alice.finish(data, "def")
			b.checkVerified("abcdef")
		})
	}
}

// checkVerified checks that both servers are up and have the file "f" with some content, and that the gateway has no doubt of it.
func (f *fixture) checkVerified(content string) {
	f.t.Helper()
	f.check(content, 0, 1)
	if f.hasDrifted.Load() {
		f.t.Error("the service is unverified")
	}
}

func TestRenameTakesAnUploadAway(t *testing.T) {
	b := newFixture(t)
	alice := b.logIn()
	data := alice.beginUpload("abc")
	b.logInAs("bob").talk("RNFR f", "350", "RNTO g", "200")
	b.atBoth("SIZE", "550 No such file.")
	alice.finish(data, "def")
	b.check("abcdef", 0, 1)
	if !b.hasDrifted.Load() {
		t.Error("the gateway has lost track of the file, but the service is not unverified")
	}
}

func TestWritesOvertakeSlowNamesake(t *testing.T) {
	b := newFixture(t)
	b.atBoth("DELE", "hang")
	b.logInAs("bob").beginCommand("DELE f")
	alice := b.logIn()
	alice.store("abc")
	alice.talk("SITE CHMOD 600 f", "200", "RNFR g", "350", "RNTO f", "200")
	b.checkVerified("abc")

	b.servers[1].files.Store("f", "xyz")
	alice.talk("RNFR g", "350", "RNTO f", "200")
	b.check("abc", 0)
}

// The gateway compares the file of a cancelled upload. A deletion in between would look like a difference.
func TestDeletionWaitsForItsOwnFile(t *testing.T) {
	b := newFixture(t)
	var hasEnded atomic.Bool
	b.servers[1].faults.Store("SIZE", func() {
		time.Sleep(1500 * time.Millisecond) // longer than a turn
		hasEnded.Store(true)
	})
	b.servers[0].faults.Store("DELE", func(string) string { return map[bool]string{true: "250", false: "550"}[hasEnded.Load()] })
	sender := b.logIn()
	sender.beginUpload("abc")
	sender.send("ABOR")
	labtest.WaitFor(t, func() bool { return b.servers[1].hasSeen("SIZE f") })
	b.logIn().talk("DELE f", "250")
	b.checkVerified("abc")
}

func TestServersAreReadBackAtOnce(t *testing.T) {
	b := newFixture(t)
	b.logInAs("bob").beginUpload("abc")
	backupIsAsked, noteAsked := context.WithCancel(t.Context())
	b.servers[0].faults.Store("RETR", func() { <-backupIsAsked.Done() })
	b.servers[1].faults.Store("RETR", func() { noteAsked() })
	b.logIn().store("xyz")
	b.checkVerified("xyz")
}

func TestWritesAfterLostLink(t *testing.T) {
	for name, c := range map[string]struct {
		write func(*user)
		want  string
	}{
		"repeated": {func(u *user) { u.store("uvwxyz") }, "uvwxyz"},
		"resumed":  {func(u *user) { u.talk("REST 3", "350"); u.store("def") }, "abcdef"},
		"deleted":  {func(u *user) { u.talk("DELE f", "200") }, "abc"},
		"renamed":  {func(u *user) { u.talk("RNFR f", "350", "RNTO g", "200") }, "abc"},
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixture(t)
			lost := b.logIn()
			lost.beginUpload("abc")
			c.write(b.logIn())
			b.checkVerified(c.want)
			b.atBoth("SIZE", "550 No such file.")
			lost.talk("ABOR", "426")
			b.checkVerified(c.want)
		})
	}
}

func TestLinkIsLostBeforeTheDataConnection(t *testing.T) {
	b := newFixture(t)
	lost := b.logIn()
	lost.talk("PASV", "227", "STOR f", "150")
	b.logIn().store("abc")
	lost.talk("ABOR", "426")
	b.checkVerified("abc")
}

// A client that pauses looks like a client whose link has dropped.
func TestPausedUploadGoesOn(t *testing.T) {
	b := newFixture(t)
	paused := b.logIn()
	data := paused.beginUpload("abc")
	b.logIn().store("xyz")
	paused.finish(data, "def")
	b.checkVerified("abcdef")
}

// Two servers could mix two uploads in different ways, so the second upload waits while the first makes progress.
func TestSlowUploadKeepsItsFile(t *testing.T) {
	for _, hasPaused := range []bool{false, true} {
		t.Run(fmt.Sprint("after a pause: ", hasPaused), func(t *testing.T) {
			b := newFixture(t)
			slow, second := b.logIn(), b.logIn()
			data := slow.beginUpload("abc")
			if hasPaused {
				second.store("xyz")
			}
			fmt.Fprint(data, "d")
			labtest.WaitFor(t, func() bool { return b.servers[0].file("f") == "abcd" })
			secondData := second.dial(1, second.passive())
			second.send("STOR f")
			for range 20 {
				if second.hasMessageBy(time.Now().Add(250 * time.Millisecond)) {
					t.Fatal("the second upload has not waited")
				}
				fmt.Fprint(data, ".")
			}
			slow.finish(data, "e")
			second.talk("", "150")
			second.finish(secondData, "xyz")
			b.checkVerified("xyz")
		})
	}
}

// beginCommand returns when both servers have got a command.
func (u *user) beginCommand(line string) {
	u.send(line)
	labtest.WaitFor(u.t, func() bool { return u.servers[0].hasSeen(line) && u.servers[1].hasSeen(line) })
}

func TestSlowCommandsStallNoOtherFolder(t *testing.T) {
	b := newFixture(t)
	b.servers[1].faults.Store("RMD", "hang")
	b.atBoth("MKD", "hang")
	b.logInAs("bob").beginCommand("RMD /slow/x")
	b.logInAs("bob").beginCommand("MKD /slow/d")
	u := b.logIn()
	u.talk("CWD d", "200", "DELE g", "200")
	u.store("abc")
	b.check("abc", 0, 1)
}

func TestWriteWaitsForItsFolder(t *testing.T) {
	for slow := range 2 {
		t.Run(fmt.Sprint("slow server ", slow), func(t *testing.T) {
			b := newFixture(t)
			u := b.logIn()
			u.talk("CWD d", "200")
			b.servers[0].faults.Store("PWD", `257 "/renamed"`)
			var hasEnded atomic.Bool
			b.servers[slow].faults.Store("RMD", func(string) string {
				time.Sleep(1500 * time.Millisecond) // longer than a turn
				hasEnded.Store(true)
				return "250"
			})
			b.logInAs("bob").beginCommand("RMD /home/alice/renamed")
			if u.talk("MKD e", "200"); !hasEnded.Load() {
				t.Error("the servers have executed the commands in different orders")
			}
		})
	}
}

func TestReaderMakesNoServerStale(t *testing.T) {
	for _, c := range []struct{ command, primary, backup, want string }{
		{"GET readme", "close", "close", "500"},
		{"EHLO there", "close", "close", "500"},
		{"SITE", "214 Help", "close", "214"},
		{"SITE  HELP", "200 Help", "close", "200"},
		{"MKD d", "421 Timeout.", "421 Timeout.", "421"},
	} {
		t.Run(c.command, func(t *testing.T) {
			b := newFixture(t)
			verb := strings.Fields(c.command)[0]
			b.servers[0].faults.Store(verb, c.primary)
			b.servers[1].faults.Store(verb, c.backup)
			b.logIn().talk(c.command, c.want)
			b.check("", 0, 1)
			if b.hasDrifted.Load() != (c.want == "421") {
				t.Errorf("the service is unverified: %v", b.hasDrifted.Load())
			}
		})
	}
}

func TestDirectoriesWithAnyBytes(t *testing.T) {
	for name, c := range map[string]struct{ inCommand, inReply string }{
		"vsftpd":    {"/\xe4\xff\"", "/\xe4\xff\xff\"\""},
		"ProFTPD":   {"/\xff\xff\xf2\"", "/\xff\xf2\"\""},
		"Pure-FTPd": {"/\xff\xff\"\"", "/\xff\xff\"\""},
		"spaces":    {"/ a ", "/ a "},
		"CR":        {"/a\rb\r/", "/a\rb\r"},
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixture(t)
			for _, s := range b.servers {
				var isThere atomic.Bool // all other spellings lead to another directory
				s.faults.Store("CWD", func(to string) string { isThere.Store(to == c.inCommand); return "250" })
				s.faults.Store("PWD", func(string) string {
					return map[bool]string{true: `257 "` + c.inReply + `"`, false: `257 "/other"`}[isThere.Load()]
				})
				s.faults.Store("DELE", func(string) string { return map[bool]string{true: "250", false: "550"}[isThere.Load()] })
			}
			b.logIn().talk("CWD "+c.inCommand, "250", "DELE f", "250")
			b.check("", 0, 1)
		})
	}
}

func TestServerThatEndsLinesAtCR(t *testing.T) {
	u := newFixture(t).logIn()
	u.servers[0].faults.Store("", "200\r\n200") // a malformed line has no verb
	u.talk("DELE a\rb", "500")
	u.servers[0].faults.Delete("")
	u.talk("PWD", "257")
}

// vsftpd sends no 150 while somebody downloads the file.
func TestUploadWaitsAtThePrimary(t *testing.T) {
	b := newFixture(t)
	u := b.logIn()
	u.talk("CWD d", "200")
	u.store("abc")
	b.servers[1].faults.Store("STOR", "421 Data timeout.")
	b.servers[0].faults.Store("STOR", func() {
		time.Sleep(mirror.Fresh + time.Second/2)
		b.servers[1].faults.Delete("STOR")
		b.atBoth("NOOP", "421 Timeout.") // vsftpd reports the primary's timeout after the upload
		b.servers[0].faults.Store("SIZE", func(string) string {
			return map[bool]string{true: "213 6", false: "421 Timeout."}[b.servers[0].hasSeen("USER alice")]
		})
		b.servers[0].seen.Clear()
		b.servers[1].seen.Clear()
	})
	u.talk("REST 3", "350")
	u.store("def")
	b.check("abcdef", 0, 1)
	if !b.servers[1].hasSeen("CWD /d") {
		t.Error("the backup's new session has not entered the directory")
	}
}

func TestSlowLoginHoldsNoName(t *testing.T) {
	b := newFixture(t)
	alice := b.logIn()
	alice.talk("MKD d", "200")
	b.servers[1].faults.Store("USER", "hang")
	b.logInAs("bob").send("DELE /bob/f")
	labtest.WaitFor(t, func() bool { return b.servers[1].hasSeen("USER bob") })
	alice.talk("DELE /alice/f", "200")
}

func TestDeepPaths(t *testing.T) {
	u := newFixture(t).logIn()
	u.talk("DELE "+strings.Repeat("a/", 127)+"f", "200")
	u.talk("DELE "+strings.Repeat("a/", 128)+"f", "550")
	u.talk("DELE "+strings.Repeat(`a\..\/`, 128)+"f", "550")
	u.talk("RNFR "+strings.Repeat("a/", 128)+"f", "350", "RNTO f", "550")
}
