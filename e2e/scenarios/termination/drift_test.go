package termination

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"sttcp/cmd/admin"
	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/rig/content"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
)

// sshWrite is an SSH command that leaves a file when it has run completely.
type sshWrite struct {
	name, command string
	input, result []byte
	mayLeavePart  bool // it writes its file in place

	client *ssh.Client // it stays open, so that only the gateway can end a leg
	socket *rig.Conn
	err    error
}

// newSSHWrite returns one of four kinds of command. Each first sleeps for the seconds in the server's file "nap".
func newSSHWrite(n int, random *rand.Rand) *sshWrite {
	const longInput = 4 << 20 // more than the windows and the gateway's queue
	name := fmt.Sprint("file", n)
	data, _ := io.ReadAll(content.Content{Seed: random.Uint64(), Size: 1 + random.Int64N(longInput)}.Reader()) // it returns no errors
	steps := fmt.Sprintf("for i in 1 2 3; do echo $i; echo $i >>%s; sleep 0.2; done\n", name)
	w := []*sshWrite{
		{command: fmt.Sprintf("cat >%s.tmp && mv %[1]s.tmp %[1]s", name), input: data, result: data},
		{command: "scp -t .", input: fmt.Appendf(nil, "C0644 %d %s\n%s\x00", len(data), name, data), result: data, mayLeavePart: true},
		{command: "sh -s", input: []byte(steps), result: []byte("1\n2\n3\n"), mayLeavePart: true},
		{command: steps, result: []byte("1\n2\n3\n"), mayLeavePart: true},
	}[n%4]
	w.name = name
	w.command = "sleep $(cat nap); " + w.command
	return w
}

// run sends the input in two parts. It calls between after the first one, unless the command has ended before.
func (c *sshWrite) run(between func()) error {
	session, err := c.client.NewSession()
	if err != nil {
		return err
	}
	input, err := session.StdinPipe()
	if err = errors.Join(err, session.Start(c.command)); err != nil {
		return err
	}
	first := min(len(c.input)/2, 100_000)
	_, _ = input.Write(c.input[:first]) // Wait reports an error
	between()
	_, _ = input.Write(c.input[first:])
	_ = input.Close()
	return session.Wait()
}

// commandFault is a fault of a server that executes commands.
type commandFault struct {
	rig.Fault
	naps     bool // the server's commands sleep before they begin
	isBrief  bool // the repair comes while the commands run
	mayBreak bool // the server may lose its connections
}

var commandFaults = []commandFault{
	{Fault: rig.HostFault("busy", func(*lab.Host) (rig.Repair, error) { return rig.NoRepair, nil }), naps: true},
	{Fault: serverCommand("drained", "drain")},
	{Fault: serverCommand("taken out", "maint", "--yes"), mayBreak: true},
	{Fault: rig.Paused, isBrief: true, mayBreak: true},
	{Fault: rig.CutOff, isBrief: true, mayBreak: true},
	{Fault: rig.Killed, mayBreak: true},
}

// serverCommand returns the fault that an operator runs `sttcp server ARGS... VICTIM`.
func serverCommand(name string, args ...string) rig.Fault {
	return rig.Fault{Name: name, Begin: func(ctx context.Context, s *rig.Scene, victim *lab.Host) (rig.Repair, error) {
		_, err := s.Gateway.Command(ctx, slices.Concat([]string{"server"}, args, []string{victim.Name})...)
		return rig.NoRepair, err
	}}
}

// TestSSHCommandsMeetFaults lets commands with input, uploads and scripts meet a fault of either server. Each server must run each
// command completely, or lose its connection. No file may be replaced by a part. If the servers then differ, the status must say so.
func TestSSHCommandsMeetFaults(t *testing.T) {
	world.ParallelUnlessExhaustive(t)
	random, perRound, repeats := labtest.Rand(t), labtest.Size(4, 4, 8), labtest.Size(1, 2, 7)
	longest := labtest.Size(3*time.Second, 10*time.Second, 10*time.Second)
	for _, fault := range commandFaults {
		seed := random.Uint64()
		t.Run(fault.Name, func(t *testing.T) {
			world.ParallelUnlessExhaustive(t)
			w, random := newSSHWorld(t), rand.New(rand.NewPCG(seed, 0))
			for round := range repeats {
				var writes []*sshWrite
				for n := range perRound {
					writes = append(writes, newSSHWrite(round*perRound+n, random))
				}
				lasts := longest
				if round > 0 {
					lasts = time.Second + time.Duration(random.Int64N(int64(longest-time.Second)))
				}
				w.meetFault(writes, fault, []string{"s1", "s2"}[random.IntN(2)], lasts)
			}
		})
	}
}

func (w *sshWorld) meetFault(writes []*sshWrite, fault commandFault, victim string, lasts time.Duration) {
	nap := map[string]time.Duration{}
	if fault.naps {
		nap[victim] = lasts
	}
	for _, server := range []string{"s1", "s2"} {
		w.Must(os.WriteFile(w.home(server, "nap"), fmt.Append(nil, nap[server].Seconds()), 0o644))
	}
	var begun, running sync.WaitGroup
	struck := make(chan struct{})
	for _, c := range writes {
		c.socket = w.Dial(lab.VIP4, 22)
		conn, channels, requests, err := ssh.NewClientConn(c.socket.TCPConn, "", w.keys.ClientConfig())
		w.Must(err)
		c.client = ssh.NewClient(conn, channels, requests)
	}
	for _, c := range writes {
		begun.Add(1)
		running.Go(func() {
			hasBegun := sync.OnceFunc(begun.Done)
			defer hasBegun()
			c.err = c.run(func() { hasBegun(); <-struck })
		})
	}
	begun.Wait()
	repair := w.Cause(fault.Fault, w.Lab.Host(victim))
	close(struck)
	if fault.isBrief {
		time.Sleep(lasts)
		repair()
	}
	running.Wait()

	differ := false
	for _, c := range writes {
		isComplete := w.checkWrite(c, victim, fault)
		w.checkWrite(c, rig.OtherServer(victim), commandFault{})
		differ = differ || !isComplete
		w.Must(c.client.Close())
	}
	w.WaitNoConnections()
	w.Logf("%s %s for %v: the servers differ: %t", victim, fault.Name, lasts, differ)
	if differ {
		w.Until("a status that promises nothing", func() error {
			if s := w.Service("ssh"); s.Protected || s.Drifts == 0 {
				return fmt.Errorf("%+v", s)
			}
			return nil
		})
		w.Must(w.Gateway.Until(w.Ctx, "the warning", func(admin.Status) error { return w.Logged("may differ", "server="+victim) }))
	}
	if !fault.isBrief {
		repair()
	}
	w.Must(w.Gateway.WaitHealth(w.Ctx, victim, true))
	_, _ = w.Gateway.Command(w.Ctx, "server", "ready", victim) // it is refused if the server is stale
	if differ {
		w.Until("the remedy", func() error {
			if s := w.Service("ssh"); s.Protected || !strings.Contains(s.Help, "--copied") {
				return fmt.Errorf("%+v", s)
			}
			return nil
		})
	}
	w.Operate("server", "ready", victim, "--copied")
	w.WaitStates("s1 up, s2 up")
	if s := w.Service("ssh"); !s.Protected && s.Unprotected != "no response has been compared yet" {
		w.Errorf("after the copy: %+v", s)
	}
}

// checkWrite waits until a server has run a command completely, or has lost its connection.
func (w *sshWorld) checkWrite(c *sshWrite, server string, fault commandFault) (isComplete bool) {
	if c.err != nil {
		w.Errorf("%s: the client has got %v", c.command, c.err)
	}
	w.Until(c.command+" at "+server, func() error {
		got, err := os.ReadFile(w.home(server, c.name))
		isComplete = bytes.Equal(got, c.result)
		if isComplete || fault.mayBreak && w.hasLostLeg(c.socket, server) {
			return nil
		}
		return fmt.Errorf("the file has %d of %d bytes (%v)", len(got), len(c.result), err)
	})
	if world.IsFatal(fault.Fault) || c.mayLeavePart { // a program that outlives its sshd sees an end of input, also without a gateway
		return isComplete
	}
	w.Cleanup(func() { // when the server has had time for the worst
		if got, err := os.ReadFile(w.home(server, c.name)); err == nil && !bytes.Equal(got, c.result) {
			w.Errorf("%s: %s has taken %d of %d bytes for the whole", c.command, server, len(got), len(c.result))
		}
	})
	return isComplete
}

func (w *sshWorld) hasLostLeg(socket *rig.Conn, server string) bool {
	c, err := w.Connection(socket)
	return err == nil && slices.Contains(c.Legs, status.Leg{Server: server})
}
