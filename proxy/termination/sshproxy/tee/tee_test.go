package tee

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"sttcp/e2e/harness/golden"
)

const lagLimit = 2 * time.Second

// fixture drives a tee as package relay does. Leg 0 is the first primary.
type fixture struct {
	*Tee
	clock   time.Time
	unread  [Legs][Streams][]OutputChunk // what the servers have sent
	ended   [Legs]bool                   // nothing follows unread
	blocked [Legs][Lanes]bool            // the server reads no data, or does not reply
	refuses [Legs]bool                   // the server refuses requests
	sending [Legs][Lanes]*Input
	got     [Streams][]byte // by the client
	fed     [Legs][]byte
}

func newFixture() *fixture {
	start := time.Unix(1e9, 0)
	return &fixture{Tee: New(start, Config{HasBackup: true, MayCloseAtEOF: true, LagLimit: lagLimit}), clock: start}
}

func (f *fixture) input(inputQueue InputQueue, text string, size int) {
	f.Add(f.clock, &Input{InputQueue: inputQueue, Size: size, Ends: text == "<eof>", Closes: text == "<close>", Send: func(leg int) Reply {
		f.fed[leg] = append(f.fed[leg], text...)
		switch {
		case inputQueue == Data:
			return NoReply
		case f.refuses[leg]:
			return Refused
		}
		return Accepted
	}})
}

// read does the next step of a reader, and reports whether it had one.
func (f *fixture) read(leg int, s Stream) bool {
	unread := &f.unread[leg][s]
	switch {
	case f.Holds(leg, s):
		data := f.NextOutput(f.clock, leg, s)
		if data == nil {
			return false
		}
		f.got[s] = append(f.got[s], data...)
		f.Advance(f.clock)
		f.Written(s)
	case len(*unread) > 0:
		f.Offer(leg, s, (*unread)[0])
		*unread = (*unread)[1:]
	case f.ended[leg] && !f.legs[leg].outputs[s].drained:
		f.Drain(leg, s)
	default:
		return false
	}
	f.Advance(f.clock)
	return true
}

// send does the next step of a sender, and reports whether it had one.
func (f *fixture) send(leg int, inputQueue InputQueue) bool {
	in := &f.sending[leg][inputQueue]
	if *in == nil {
		*in = f.NextInput(leg, inputQueue)
	}
	if *in == nil || f.blocked[leg][inputQueue] {
		return false
	}
	f.Sent(f.clock, leg, inputQueue, (*in).Send(leg))
	*in = nil
	f.Advance(f.clock)
	return true
}

// settle does all that can be done without time.
func (f *fixture) settle() {
	f.Advance(f.clock)
	for busy := true; busy; {
		busy = false
		for leg := range Legs {
			for _, did := range []bool{f.read(leg, Stdout), f.read(leg, Stderr), f.send(leg, Requests), f.send(leg, Data)} {
				busy = busy || did
			}
		}
	}
}

// wait lets time pass. It wakes the tee only at its deadlines.
func (f *fixture) wait(period time.Duration) {
	end := f.clock.Add(period)
	for !f.Deadline().IsZero() && !f.Deadline().After(end) {
		f.clock = f.Deadline()
		f.settle()
	}
	f.clock = end
}

func (f *fixture) end(leg int, end ChannelEnd) {
	f.ended[leg] = true
	if end != Lost {
		f.ConfirmEOF(leg)
	}
	f.SetEnd(leg, end)
}

var (
	ends    = map[string]ChannelEnd{"eof": Running, "succeeds": Succeeded, "fails": Failed, "closes": Closed, "killed": Killed, "lost": Lost}
	drifts  = [...]string{Absent: "absent", Interrupted: "interrupted", Late: "late", OtherEnd: "other end", OtherOutput: "other output"}
	results = [...]string{"open", "complete", "abandoned", "server lost", "outputs differ"}
)

// do runs a line of a script: "WHO VERB TEXT". It returns false if it does not know the line.
func (f *fixture) do(line string) bool {
	who, rest, _ := strings.Cut(line, " ")
	verb, text, _ := strings.Cut(rest, " ")
	leg := map[string]int{"s1": 0, "s2": 1}[who]
	if end, ok := ends[verb]; ok {
		f.end(leg, end)
		return true
	}
	switch cmp.Or(verb, who) {
	case "terminal":
		f.SetTerminal()
	case "turns":
		f.Tee = New(f.clock, Config{HasBackup: true, MayCloseAtEOF: true, HasTurns: true, LagLimit: lagLimit})
	case "transfer":
		f.SetTransfer()
	case "tunnel":
		f.isTunnel, f.holdsEOF = true, false
	case "paramiko":
		f.holdsEOF = false
	case "silent":
		f.SetSilent(leg, true)
	case "ends":
		f.input(Data, "<eof>", 0)
	case "reads":
		f.blocked[leg][Data] = false
	case "waits":
		period, err := time.ParseDuration(text)
		f.wait(period)
		return err == nil
	case "oversleeps":
		f.clock = f.Deadline().Add(time.Second)
	case "types":
		f.input(Data, text, len(text))
	case "floods":
		f.input(Data, "<flood>", QueueLimit)
	case "requests":
		f.input(Requests, "<"+text+">", 0)
	case "stops":
		f.StopReading()
	case "leaves":
		f.Abandon()
		f.input(Data, "<close>", 0)
	case "prints":
		f.unread[leg][Stdout] = append(f.unread[leg][Stdout], OutputChunk{Data: []byte(text)})
	case "warns":
		f.unread[leg][Stderr] = append(f.unread[leg][Stderr], OutputChunk{Data: []byte(text)})
	case "lists": // one name, which is a number
		name, _ := strconv.ParseUint(text, 10, 64)
		f.unread[leg][Stdout] = append(f.unread[leg][Stdout], OutputChunk{Data: []byte(text), Key: []byte("name"), Unordered: name})
	case "blocks":
		f.blocked[leg][Data] = true
	case "hesitates", "replies":
		f.blocked[leg][Requests] = verb == "hesitates"
	case "refuses":
		f.refuses[leg] = true
	default:
		return false
	}
	return true
}

func (f *fixture) String() string {
	state := []string{results[f.Result()], fmt.Sprint("primary s", f.Primary()+1)}
	for _, flag := range []struct {
		name  string
		isSet bool
	}{{"backup", f.Live(1 - f.Primary())}, {"protected", f.Protected()}, {"differed", f.OutputsHaveDiffered()}, {"eof", f.EOF()}, {"done", f.Done()}} {
		if flag.isSet {
			state = append(state, flag.name)
		}
	}
	for leg := range Legs {
		if drift := f.Drift(leg); drift != NoDrift {
			state = append(state, fmt.Sprintf("s%d %s", leg+1, drifts[drift]))
		}
		if f.MayHoldPartialFile(leg) {
			state = append(state, fmt.Sprintf("s%d partial file", leg+1))
		}
	}
	return fmt.Sprintf("%s; client %q %q; s1 %q; s2 %q", strings.Join(state, ", "), f.got[Stdout], f.got[Stderr], f.fed[0], f.fed[1])
}

// TestScripts runs testdata/scripts. "new NAME" begins with a new channel, and "then" continues.
func TestScripts(t *testing.T) {
	golden.Scripts(t)
	var b *fixture
	datadriven.RunTest(t, "testdata/scripts", func(t *testing.T, d *datadriven.TestData) string {
		if d.Cmd == "new" {
			b = newFixture()
		}
		for line := range strings.Lines(d.Input) {
			if !b.do(strings.TrimSpace(line)) {
				d.Fatalf(t, "unknown line %q", line)
			}
			b.settle()
		}
		return b.String()
	})
}

// The tee keeps only the end of the client's output, and the backup's pieces begin before that end or within it.
func TestBackupFarBehind(t *testing.T) {
	var text strings.Builder
	for i := range 5000 {
		fmt.Fprint(&text, i)
	}
	listing := text.String()
	for prompt, isTwin := range map[string]bool{"app10$": true, "app9$": false} {
		f := newFixture()
		for _, line := range []string{
			"terminal", "s1 prints " + listing, "s1 prints app10$", "client types x",
			"s2 prints " + listing[:99], "s2 prints " + listing[99:len(listing)-99], "s2 prints " + listing[len(listing)-99:] + prompt,
		} {
			f.do(line)
			f.settle()
		}
		if gotInput := len(f.fed[1]) > 0; f.Protected() != isTwin || gotInput != isTwin {
			t.Errorf("after the prompt %s, the backup can take over: %v, and has received %q", prompt, f.Protected(), f.fed[1])
		}
	}
}

func TestStarvedBackupDoesNotHoldUpClient(t *testing.T) {
	f := newFixture()
	for _, line := range []string{"terminal", "s1 prints one", "s2 prints two", "client floods", "client floods"} {
		f.do(line)
		f.settle()
		if !f.HasRoom(Data) {
			t.Fatalf("after %q, the client cannot send: %v", line, f)
		}
	}
}

// The backup is ahead only because the client is not reading the primary's output.
func TestSlowReaderDoesNotDelayBackupsInput(t *testing.T) {
	f := newFixture()
	f.Offer(0, Stdout, OutputChunk{Data: []byte("a")})
	f.Offer(1, Stdout, OutputChunk{Data: []byte("ab")})
	f.NextOutput(f.clock, 0, Stdout) // and never Written
	f.do("client types x")
	f.settle()
	if string(f.fed[1]) != "x" {
		t.Error(f)
	}
}
