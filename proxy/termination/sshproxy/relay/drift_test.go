package relay

import (
	"errors"
	"io"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/termination/sshproxy/tee"
	"sttcp/proxy/types/conn"
)

// TestTerminalLeavesBackupAtDifference needs that the backup gets a hangup instead of the next command, and that the connection keeps
// that server for its other channels.
func TestTerminalLeavesBackupAtDifference(t *testing.T) {
	b := newFixture(t, 2, never)
	client, servers := b.session("pty-req", "xterm", "shell", "")
	servers[0].send("work.one")
	servers[1].send("work.two")
	client.expect("work.one")
	client.send("cd work.one; rm *")
	servers[0].expect("cd work.one; rm *")
	if got, _ := io.ReadAll(servers[1]); len(got) > 0 {
		t.Errorf("the backup has received %q", got)
	}

	upload, receivers := b.session("exec", "scp -t .")
	upload.send("file")
	receivers[1].expect("file")

	b.Must(b.servers[0].Conn.Close())
	client.expectEnd("", lostLine, lostStatus)
}

func TestShellWithoutTerminalLeavesBackupAtDifference(t *testing.T) {
	for _, program := range [][]string{{"shell", ""}, {"exec", "bash"}} {
		t.Run(program[0], func(t *testing.T) {
			b := newFixture(t, 2, never)
			client, servers := b.session(program...)
			servers[0].send("work.one")
			servers[1].send("work.two")
			client.expect("work.one")
			client.send("cd work.one; rm *")
			b.waitState("the end of the leg", func(s conn.Conn) bool { return !s.Legs[1].Up })
			servers[1].sendStatus(143)
			if got, _ := io.ReadAll(servers[1]); len(got) > 0 {
				t.Errorf("the backup has received %q", got)
			}
		})
	}
}

func TestBareShell(t *testing.T) {
	for command, want := range map[string]bool{
		"sh": true, "/bin/bash -s": true, "exec sh -i": true, "sudo bash --norc -l": true,
		"sh -c cat": false, "bash script": false, "ssh": false, "flush": false, "hostname; cat >sh": false,
	} {
		if bareShell.MatchString(command) != want {
			t.Errorf("%q: want %v", command, want)
		}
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
