package relay

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/configs"
	"sttcp/proxy/termination/sshproxy/tee"
	"sttcp/proxy/types/conn"
)

func differs(s conn.Conn) bool { return s.Differs }

func TestCommandSurvives(t *testing.T) {
	for name, fault := range map[string]func(*fixture, end){
		"lost":   func(b *fixture, _ end) { _ = b.servers[0].Conn.Close() },
		"killed": func(_ *fixture, primary end) { primary.exit(137) },
		"out":    func(b *fixture, _ end) { b.setState(0, conn.ServerOut) },
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixture(t, 2, never)
			client, servers := b.session("exec", "job")
			servers[0].send("abc")
			client.expect("abc")
			client.send("input")
			servers[0].expect("input")
			servers[1].send("abcdef")
			fault(b, servers[0])
			go func() {
				if r := <-servers[0].requests; r != nil && r.Type == "signal" {
					_ = servers[0].Close()
				}
			}()
			servers[1].expect("input")
			servers[1].exit(7)
			client.expectEnd("def", "", 7)
			if s := b.state(); s.Primary != 1 || s.Changes != 1 || s.ToClient != 6 {
				t.Errorf("state %+v", s)
			}
			b.waitState("the old primary's end", func(s conn.Conn) bool { return !s.Legs[0].Up || name == "killed" })
			b.expectReason(conn.EndClosed, true)
		})
	}
}

// TestWorkingServerKeepsItsCommand takes a server out of use during a command. Only the next command may avoid it.
func TestWorkingServerKeepsItsCommand(t *testing.T) {
	for _, state := range []conn.ServerState{conn.ServerDrained, conn.ServerDown} {
		t.Run(state.String(), func(t *testing.T) {
			b := newFixture(t, 2, never)
			client, servers := b.session("exec", "job")
			b.setState(0, state)
			b.Until("the state at the relay", func() error { return b.opensOnlyAt(1) })
			client.send("input")
			b.Must(client.CloseWrite())
			for _, server := range servers {
				if got, _ := io.ReadAll(server); string(got) != "input" {
					t.Errorf("a server has got %q", got)
				}
				server.exit(0)
			}
			client.expectEnd("", "", 0)
			b.waitState("the end of the leg", func(s conn.Conn) bool { return !s.Legs[0].Up })
			if len(b.drifts) > 0 {
				t.Error("drift:", <-b.drifts)
			}
		})
	}
}

// opensOnlyAt opens a channel that each server refuses. It returns an error unless the refusal is that of one server.
func (f *fixture) opensOnlyAt(server int) error {
	refused := make(chan error)
	go func() {
		_, _, err := f.client.Conn.OpenChannel("session", nil)
		refused <- err
	}()
	for {
		select {
		case n := <-f.servers[server].Channels:
			_ = n.Reject(ssh.Prohibited, "wanted")
		case n := <-f.servers[1-server].Channels:
			_ = n.Reject(ssh.Prohibited, "other")
		case err := <-refused:
			if refusalOf(err).Message != "wanted" {
				return err
			}
			return nil
		}
	}
}

// TestInterruptedProgramIsSignalled takes a server out within a command's input. The program must not get an end of input before the
// signal, and the server must lose its whole connection.
func TestInterruptedProgramIsSignalled(t *testing.T) {
	b := newFixture(t, 2, never)
	client, servers := b.session("exec", "cat >tmp && mv tmp data")
	client.send("part")
	servers[1].expect("part")
	b.setState(1, conn.ServerOut)
	if r := <-servers[1].requests; r == nil || r.Type != "signal" || firstString(r.Payload) != "TERM" {
		t.Fatalf("got %+v, want the signal", r)
	}
	servers[1].sendStatus(143) // the relay then disconnects, so closing the channel could fail
	_ = b.servers[1].Conn.Wait()
	b.expectDrift(1, tee.Interrupted)
}

// TestFailedPrimaryEndsNoInput has a primary that exits within the input. The backup must not take what it has got for the whole.
func TestFailedPrimaryEndsNoInput(t *testing.T) {
	b := newFixture(t, 2, soon)
	client, servers := b.session("exec", "cat >tmp && mv tmp data")
	client.send("part")
	servers[1].expect("part")
	servers[0].exit(1)
	client.expectEnd("", "", 1)
	if r := <-servers[1].requests; r == nil || r.Type != "signal" {
		t.Fatalf("got %+v, want the signal", r)
	}
	b.expectDrift(1, tee.Late)
}

// TestProgramBeforeItsInputIsSignalled takes a server out before the first byte, as in `pg_dump | ssh host 'cat >tmp && mv tmp data'`.
func TestProgramBeforeItsInputIsSignalled(t *testing.T) {
	b := newFixture(t, 2, soon)
	_, servers := b.session("exec", "cat >tmp && mv tmp data")
	b.setState(1, conn.ServerOut)
	if r := <-servers[1].requests; r == nil || r.Type != "signal" {
		t.Fatalf("got %+v, want the signal", r)
	}
}

func TestCommandAtOneServerIsDrift(t *testing.T) {
	b := newFixture(t, 1, never)
	b.session("exec", "mkdir d")
	b.expectDrift(1, tee.Absent)
}

// TestKeepAliveNeedsClient lets a server ask as sshd's ClientAliveInterval does: on the connection, and on a channel.
func TestKeepAliveNeedsClient(t *testing.T) {
	b := newFixture(t, 1, never)
	_, servers := b.session("exec", "job")
	for _, ask := range []func(){
		func() { b.servers[0].answers() },
		func() { _, _ = servers[0].SendRequest(keepAlive, true, nil) },
	} {
		answered := make(chan struct{})
		go func() { ask(); close(answered) }()
		select {
		case r := <-b.client.Requests:
			b.Must(r.Reply(false, nil))
			<-answered
		case <-answered:
			t.Error("the gateway has answered for the client")
		}
	}
}

// TestSilentPrimary has a backup with only an error message to send. So only the probes can find the fault.
func TestSilentPrimary(t *testing.T) {
	b := newFixture(t, 2, 2*soon)
	client, servers := b.session("exec", "job")
	b.cables[0].cut()
	_, err := io.WriteString(servers[1].Stderr(), "sorry")
	b.Must(err)
	servers[1].exit(1)
	client.expectEnd("", "sorry", 1)
}

func TestDifferentOutputIsAnError(t *testing.T) {
	b := newFixture(t, 2, never)
	client, servers := b.session("exec", "job")
	servers[0].send("abc")
	servers[1].send("aXcdef")
	b.waitState("the difference", differs)
	b.Must(b.servers[0].Conn.Close())
	client.expectEnd("abc", lostLine, lostStatus)
	servers[1].exit(0)
	b.expectReason(conn.EndDiffers, true)
}

// TestLossAfterExitStatus has a server that dies between the exit status and the rest of the output.
func TestLossAfterExitStatus(t *testing.T) {
	b := newFixture(t, 1, never)
	client, servers := b.session("exec", "job")
	servers[0].sendStatus(0)
	servers[0].send("abc")
	client.expect("abc")
	b.Must(b.servers[0].Conn.Close())
	client.expectEnd("", lostLine, lostStatus)
	b.expectReason(conn.EndServerLost, false)
}

func TestTerminalWithTurnsChangesServers(t *testing.T) {
	b := newFixtureWith(t, 2, never, configs.SSHOptions{HasTurns: true})
	client, servers := b.session("pty-req", "xterm", "shell", "")
	servers[0].send("s1$ ")
	servers[1].send("s2$ ")
	client.expect("s1$ ")
	b.Must(b.servers[0].Conn.Close())
	client.send("x")
	servers[1].expect("x")
	servers[1].send("x")
	client.expect("x")
	servers[1].exit(0)
	client.expectEnd("", driftedLine, 0)
}

func TestBackupGetsInputAfterClientHasGone(t *testing.T) {
	b := newFixture(t, 2, never)
	client, servers := b.session("exec", "job")
	servers[0].send("go")
	client.expect("go")
	client.send("data")
	servers[0].expect("data")
	b.Must(b.client.Conn.Close())
	servers[1].send("go")
	servers[1].expect("data")
	b.expectReason(conn.EndClosed, true)
}

// TestDelayedInputKeepsItsBuffers sends long pieces that reach the primary one by one, while they all wait for the backup.
func TestDelayedInputKeepsItsBuffers(t *testing.T) {
	b := newFixture(t, 2, never)
	client, servers := b.session("exec", "job")
	servers[0].send("go")
	client.expect("go")
	var all string
	for letter := 'a'; letter < 'i'; letter++ {
		piece := strings.Repeat(string(letter), maxBuffer)
		client.send(piece)
		servers[0].expect(piece)
		all += piece
	}
	servers[1].send("go")
	got := make([]byte, len(all))
	if _, err := io.ReadFull(servers[1], got); err != nil || string(got) != all {
		t.Errorf("the backup has not received the client's data; error: %v", err)
	}
}

// TestSlowBackupHasTheUpload needs that the client's exit status waits for the backup, and that no server is reported.
func TestSlowBackupHasTheUpload(t *testing.T) {
	b := newFixture(t, 2, never)
	client, servers := b.session("exec", "scp -t file")
	servers[0].send("go")
	client.expect("go")
	client.send("data")
	servers[0].expect("data")
	servers[0].exit(0)
	servers[1].send("go")
	servers[1].expect("data")
	servers[1].exit(0)
	client.expectEnd("", "", 0)
	b.expectReason(conn.EndClosed, true)
	if len(b.missed)+len(b.drifts) > 0 {
		t.Error("a server is reported although it has the upload")
	}
}

func TestMissedUpload(t *testing.T) {
	const write, status = "\x00\x00\x00\x05\x06\x00\x00\x00\x01", "\x00\x00\x00\x09\x65\x00\x00\x00\x01\x00\x00\x00"
	for name, c := range map[string]struct {
		legs    int
		program []string
		backup  func(*fixture, end)
	}{
		"sftp, away":      {1, []string{"subsystem", "sftp"}, func(*fixture, end) {}},
		"sftp, lost":      {2, []string{"subsystem", "sftp"}, func(b *fixture, _ end) { _ = b.servers[1].Conn.Close() }},
		"sftp, full disk": {2, []string{"subsystem", "sftp"}, func(_ *fixture, e end) { e.expect(write); e.send(status + "\x04") }},
		"scp, full disk":  {2, []string{"exec", "scp -r -t ."}, func(_ *fixture, e end) { e.exit(1) }},
	} {
		t.Run(name, func(t *testing.T) {
			b := newFixture(t, c.legs, never)
			client, servers := b.session(c.program...)
			client.send(write)
			servers[0].expect(write)
			servers[0].send(status + "\x00")
			c.backup(b, servers[1])
			servers[0].exit(0)
			select {
			case server := <-b.missed:
				if server != 1 {
					t.Error("the primary is reported")
				}
			case <-b.ended:
				t.Error("no server is reported")
			}
		})
	}
}

// TestRsyncRequestsInVain needs a report although both programs succeed: only the backup has requested a new file.
func TestRsyncRequestsInVain(t *testing.T) {
	const version, done = "\x1d\x00\x00\x00", "\x04\x00\x00\x07\xff\xff\xff\xff"
	request := "\x16\x00\x00\x07\x01\x00\x00\x00\x00\xa0" + string(make([]byte, 16))
	b := newFixture(t, 2, never)
	client, servers := b.session("exec", "rsync --server -a . x")
	client.send(version)
	for i, requests := range []string{done, request + done} {
		servers[i].expect(version)
		servers[i].send(version + "seed" + requests)
		servers[i].exit(0)
	}
	client.expectEnd(version+"seed"+done, "", 0)
	b.expectReason(conn.EndClosed, true)
	if len(b.missed) == 0 || <-b.missed != 1 {
		t.Error("the backup is not reported")
	}
}

func TestLocalTunnelSurvives(t *testing.T) {
	b := newFixture(t, 2, never)
	client, servers := b.open(b.client, "direct-tcpip", tunnelTo("127.0.0.1"), b.servers[:]...)
	servers[0].send("a")
	servers[1].send("ab")
	client.expect("a")
	b.Must(b.servers[0].Conn.Close())
	client.expect("b")
}

// TestTunnelToThirdHost needs that only the primary connects to the target, and that its loss is no clean end.
func TestTunnelToThirdHost(t *testing.T) {
	b := newFixture(t, 2, never)
	b.open(b.client, "direct-tcpip", tunnelTo("database"), b.servers[0])
	if !b.state().Differs {
		t.Error("the state promises that the tunnel survives")
	}
	b.Must(b.servers[0].Conn.Close())
	b.expectReason(conn.EndServerLost, false)
	if n := <-b.servers[1].Channels; n != nil {
		t.Error("the backup has got the tunnel too")
	}
}

func TestRefusedTunnel(t *testing.T) {
	for reason, opens := range map[ssh.RejectionReason]bool{ssh.Prohibited: false, ssh.ConnectionFailed: true} {
		t.Run(reason.String(), func(t *testing.T) {
			b := newFixture(t, 2, never)
			go func() {
				_, _, _ = (<-b.servers[1].Channels).Accept()
				_ = (<-b.servers[0].Channels).Reject(reason, "no")
			}()
			_, _, err := b.client.Conn.OpenChannel("direct-tcpip", tunnelTo("localhost"))
			if opens != (err == nil) || !opens && refusalOf(err).Reason != reason {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestOnlyPrimaryOpensChannels(t *testing.T) {
	b := newFixture(t, 2, never)
	if _, _, err := b.servers[1].Conn.OpenChannel("auth-agent@openssh.com", nil); err == nil {
		t.Error("the backup has reached the client")
	}
	server, clients := b.open(b.servers[0], "auth-agent@openssh.com", nil, b.client)
	server.send("question")
	clients[0].expect("question")
	clients[0].send("response")
	b.Must(clients[0].Close())
	if got, _ := io.ReadAll(server); string(got) != "response" {
		t.Errorf("got %q", got)
	}
}

func TestRemoteForward(t *testing.T) {
	b := newFixture(t, 2, never)
	listen := func(address string) {
		if ok, port, _ := b.client.Conn.SendRequest("tcpip-forward", true, ssh.Marshal(struct {
			Address string
			Port    uint32
		}{address, 0})); !ok || len(port) != 4 {
			t.Fatal("the port is refused")
		}
	}
	if listen("localhost"); b.state().Differs {
		t.Error("the backup has not got the primary's port")
	}
	if listen("busy"); !b.state().Differs {
		t.Error("the state promises that the port survives")
	}
	b.Must(b.servers[0].Conn.Close())
	b.expectReason(conn.EndServerLost, false)
}

func TestChannelsAreBounded(t *testing.T) {
	b := newFixture(t, 1, never)
	for range MaxChannels {
		b.session()
	}
	_, _, err := b.client.Conn.OpenChannel("session", nil)
	if refusal, ok := errors.AsType[*ssh.OpenChannelError](err); !ok || refusal.Reason != ssh.ResourceShortage {
		t.Errorf("got %v", err)
	}
}

// TestInputIsBounded sends more than all windows and the queue can hold to servers that read slowly.
func TestInputIsBounded(t *testing.T) {
	const window, size = 2 << 20, 6 << 20
	b := newFixture(t, 2, never)
	client, servers := b.session("exec", "job")
	data := strings.Repeat("x", size)
	go func() { _, _ = io.WriteString(client, data) }()
	for read := 0; read < size; read += size / 64 {
		b.waitState("a full queue", func(s conn.Conn) bool { return s.FromClient >= uint64(min(read+window, size)) })
		if ahead := int(b.state().FromClient) - read; ahead > 2*window {
			t.Fatalf("the relay has read %d bytes more than the servers", ahead)
		}
		servers[0].expect(data[:size/64])
		servers[1].expect(data[:size/64])
	}
}

// TestClientLeavesWhileServerHangs has a channel that is never confirmed.
func TestClientLeavesWhileServerHangs(t *testing.T) {
	b := newFixture(t, 1, 10*time.Millisecond)
	b.cables[0].cut()
	go func() { _, _, _ = b.client.Conn.OpenChannel("session", nil) }()
	<-b.servers[0].Channels
	b.expectReason(conn.EndClosed, true)
}

func TestAbort(t *testing.T) {
	b := newFixture(t, 2, never)
	b.session("exec", "job")
	b.session()
	b.abort()
	b.expectReason(conn.EndKilled, false)
}

// TestAbortEndsCloggedConnection has a client that reads no output, and sends more requests than the library can queue. The
// library then does not notice the close of the socket.
func TestAbortEndsCloggedConnection(t *testing.T) {
	const window, queued = 2 << 20, 16 // of the library
	b := newFixture(t, 1, never)
	client, servers := b.session("exec", "job")
	go func() { _, _ = servers[0].Write(make([]byte, window+1)) }()
	b.waitState("a full window", func(s conn.Conn) bool { return s.ToClient > window })
	go func() { _, _ = client.SendRequest("unanswered", true, nil) }()
	<-servers[0].requests
	for range 2 * queued {
		_, err := client.SendRequest("more", false, nil)
		b.Must(err)
	}
	_, _, err := b.servers[0].Conn.SendRequest("unknown", true, nil) // meanwhile the relay reads the requests
	b.Must(err)
	b.abort()
	b.expectReason(conn.EndKilled, false)
}

// TestExitStatusPrecedesEOF has a program that closes its output long before it exits, and a client that closes the channel at the EOF.
func TestExitStatusPrecedesEOF(t *testing.T) {
	b := newFixture(t, 1, never)
	client, servers := b.session("exec", "job >log 2>&1")
	b.Must(servers[0].CloseWrite())
	go func() {
		_, _ = io.Copy(io.Discard, client)
		_ = client.Close()
	}()
	client.send("input")
	servers[0].expect("input")
	servers[0].exit(3)
	if r := <-client.requests; r == nil || r.Type != "exit-status" || r.Payload[3] != 3 {
		t.Errorf("got %+v, want the status 3", r)
	}
}
