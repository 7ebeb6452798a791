package relay

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/termination/sshproxy/tee"
	"sttcp/proxy/types/conn"
)

// differ lets the servers print different names, and returns when the relay has noticed that.
func (f *fixture) differ(client end, servers [2]end) {
	f.Helper()
	servers[0].send("work.one")
	servers[1].send("work.two")
	client.expect("work.one")
	f.waitState("the difference", differs)
}

// TestTerminalKeepsItsJobAfterDifference needs that the backup gets neither the next command nor a hangup while the session lasts, and
// that the connection keeps that server for its other channels.
func TestTerminalKeepsItsJobAfterDifference(t *testing.T) {
	const window = 2 << 20 // of the library
	b := newFixture(t, 2, 5*soon)
	client, servers := b.session("pty-req", "xterm", "shell", "")
	b.differ(client, servers)
	client.send("cd work.one; rm *")
	servers[0].expect("cd work.one; rm *")
	b.expectDrift(1, tee.Interrupted)
	servers[1].send(strings.Repeat("x", 2*window)) // it fails on a closed channel, and blocks unless the relay reads

	upload, receivers := b.session("exec", "scp -t .")
	upload.send("file")
	receivers[1].expect("file")

	servers[0].exit(0)
	client.expectEnd("", "", 0)
	if got, _ := io.ReadAll(servers[1]); len(got) > 0 {
		t.Errorf("the backup has received %q", got)
	}
	b.Until("the end of the terminal's channel", func() error {
		if _, channels := b.describe(); channels != 1 {
			return fmt.Errorf("%d channels are open", channels)
		}
		return nil
	})
	if len(b.missed) > 0 {
		t.Error("the backup is stale")
	}
}

func TestStarvedTerminalDoesNotTakeOver(t *testing.T) {
	b := newFixture(t, 2, never)
	client, servers := b.session("pty-req", "xterm", "shell", "")
	b.differ(client, servers)
	client.send("x")
	servers[0].expect("x")
	b.Must(b.servers[0].Conn.Close())
	client.expectEnd("", lostLine, lostStatus)
}

// TestProgramGetsNoInputAfterDifference needs that the backup is reported before the client gets the exit status, and that its program
// gets a signal instead of the data and the EOF.
func TestProgramGetsNoInputAfterDifference(t *testing.T) {
	for _, c := range []struct{ request, argument, input string }{
		{"shell", "", "rm *"},
		{"exec", "cd && bash", "rm *"},
		{"exec", "hostname; cat >file", "\x00"},
		{"exec", "scp -f file; bash", "\x00"},
		{"exec", "rsync --server . x", "rm *"}, // a forced command runs a shell instead
		{"subsystem", "sftp", "rm *"},
		{"subsystem", "netconf", "<delete-config>"},
	} {
		t.Run(c.request+" "+c.argument, func(t *testing.T) {
			b := newFixture(t, 2, 5*soon)
			client, servers := b.session(c.request, c.argument)
			for i, name := range []string{"work.one", "work.two"} {
				_, err := io.WriteString(servers[i].Stderr(), name)
				b.Must(err)
			}
			b.waitState("the difference", differs)
			client.send(c.input)
			b.Must(client.CloseWrite())
			servers[0].expect(c.input)
			servers[0].exit(0)
			client.expectEnd("", "work.one", 0)
			if len(b.missed) == 0 || <-b.missed != 1 {
				t.Error("the backup is not reported")
			}
			if c.argument != "sftp" { // SFTP detects truncated input, so it needs no signal
				if r := <-servers[1].requests; r == nil || r.Type != "signal" {
					t.Fatalf("got %+v, want the signal", r)
				}
				servers[1].sendStatus(143)
			}
			if got, _ := io.ReadAll(servers[1]); len(got) > 0 {
				t.Errorf("the backup has received %q", got)
			}
		})
	}
}

func TestTransferGetsInputAfterDifference(t *testing.T) {
	const sftpVersion3, rsyncVersion31 = "\x00\x00\x00\x05\x01\x00\x00\x00\x03", "\x1f\x00\x00\x00"
	for _, c := range []struct{ request, argument, input string }{
		{"subsystem", "sftp", sftpVersion3},
		{"exec", "sudo /usr/lib/openssh/sftp-server", sftpVersion3},
		{"exec", "cd x && scp -t .", "C0644 1 file\n"},
		{"exec", "scp -pf file", "\x00"},
		{"exec", "sudo rsync --server -a . x", rsyncVersion31},
		{"exec", "rsync --server --sender -s", "rsync\x00"},
		{"exec", "rsync --server --daemon .", "@RSYNCD: 31.0\n"},
	} {
		t.Run(c.argument, func(t *testing.T) {
			b := newFixture(t, 2, never)
			client, servers := b.session(c.request, c.argument)
			b.differ(client, servers)
			client.send(c.input)
			servers[1].expect(c.input)
		})
	}
}

func TestOtherResultIsDrift(t *testing.T) {
	for name, c := range map[string]struct {
		keepsData bool
		command   string
		outputs   [2]string
		statuses  [2]uint32
		want      tee.DriftReason
	}{
		"equal":                 {true, "job", [2]string{"a", "a"}, [2]uint32{1, 1}, tee.NoDrift},
		"other output":          {true, "mktemp", [2]string{"a", "b"}, [2]uint32{}, tee.OtherOutput},
		"the same without data": {false, "mktemp", [2]string{"a", "b"}, [2]uint32{}, tee.NoDrift},
		"other failure":         {true, "job", [2]string{"a", "a"}, [2]uint32{1, 2}, tee.OtherEnd},
		"the seed of rsync":     {true, "rsync --server --sender . x", [2]string{"a", "b"}, [2]uint32{}, tee.NoDrift},
		"a dry run":             {true, "rsync --server -nre.iLs . x", [2]string{"a", "b"}, [2]uint32{}, tee.NoDrift},
		"more than rsync":       {true, "rsync --server --sender . x; mktemp", [2]string{"a", "b"}, [2]uint32{}, tee.OtherOutput},
		"an unparsed upload":    {true, "rsync --server . x", [2]string{"a", "b"}, [2]uint32{}, tee.OtherOutput},
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixtureWith(t, 2, never, configs.SSHOptions{KeepsData: c.keepsData})
			client, servers := b.session("exec", c.command)
			for i, server := range servers {
				server.send(c.outputs[i])
				server.exit(c.statuses[i])
			}
			client.expectEnd(c.outputs[0], "", byte(c.statuses[0]))
			b.expectReason(conn.EndClosed, true)
			if c.want != tee.NoDrift {
				b.expectDrift(1, c.want)
			}
			if len(b.drifts) > 0 {
				t.Error("drift:", <-b.drifts)
			}
		})
	}
}

// TestOpenTerminalReportsReturnedServer has a terminal from the time when a server was out, in which the user types after its return.
func TestOpenTerminalReportsReturnedServer(t *testing.T) {
	b := newFixtureWith(t, 1, never, configs.SSHOptions{KeepsData: true})
	client, servers := b.session("pty-req", "xterm", "shell", "")
	b.expectDrift(1, tee.Absent)
	client.send("a")
	servers[0].expect("a")
	before := b.repeatedDrifts.Load()
	client.send("b")
	servers[0].expect("b")
	if b.repeatedDrifts.Load() != before {
		t.Error("each key is reported")
	}
	b.setState(1, conn.ServerUp)
	b.Until("another report", func() error {
		client.send("c")
		servers[0].expect("c")
		if b.repeatedDrifts.Load() == before {
			return errors.New("there is none")
		}
		return nil
	})
}
