package tee

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
)

const lagLimit = 2 * time.Second

// bed drives a tee as package relay does. Leg 0 is the first primary.
type bed struct {
	*Tee
	clock   time.Time
	unread  [Legs][Streams][]Piece // what the servers have sent
	ended   [Legs]bool             // nothing follows unread
	blocked [Legs][Lanes]bool      // the server reads no data, or does not reply
	refuses [Legs]bool             // the server refuses requests
	sending [Legs][Lanes]*Input
	got     [Streams][]byte // by the client
	fed     [Legs][]byte
}

func newBed() *bed {
	start := time.Unix(1e9, 0)
	return &bed{Tee: New(start, Config{HasBackup: true, LagLimit: lagLimit}), clock: start}
}

func (b *bed) input(lane Lane, text string, size int) {
	b.Add(b.clock, &Input{Lane: lane, Size: size, Ends: text == "<eof>", Closes: text == "<close>", Send: func(leg int) Reply {
		b.fed[leg] = append(b.fed[leg], text...)
		switch {
		case lane == Data:
			return NoReply
		case b.refuses[leg]:
			return Refused
		}
		return Accepted
	}})
}

// read does the next step of a reader, and reports whether it had one.
func (b *bed) read(leg int, s Stream) bool {
	unread := &b.unread[leg][s]
	switch {
	case b.Holds(leg, s):
		data := b.NextOutput(b.clock, leg, s)
		if data == nil {
			return false
		}
		b.got[s] = append(b.got[s], data...)
		b.Advance(b.clock)
		b.Written(s)
	case len(*unread) > 0:
		b.Offer(leg, s, (*unread)[0])
		*unread = (*unread)[1:]
	case b.ended[leg] && !b.legs[leg].outputs[s].drained:
		b.Drain(leg, s)
	default:
		return false
	}
	b.Advance(b.clock)
	return true
}

// send does the next step of a sender, and reports whether it had one.
func (b *bed) send(leg int, lane Lane) bool {
	in := &b.sending[leg][lane]
	if *in == nil {
		*in = b.NextInput(leg, lane)
	}
	if *in == nil || b.blocked[leg][lane] {
		return false
	}
	b.Sent(b.clock, leg, lane, (*in).Send(leg))
	*in = nil
	b.Advance(b.clock)
	return true
}

// settle does all that can be done without time.
func (b *bed) settle() {
	b.Advance(b.clock)
	for busy := true; busy; {
		busy = false
		for leg := range Legs {
			for _, did := range []bool{b.read(leg, Stdout), b.read(leg, Stderr), b.send(leg, Requests), b.send(leg, Data)} {
				busy = busy || did
			}
		}
	}
}

// wait lets time pass. It wakes the tee only at its deadlines.
func (b *bed) wait(period time.Duration) {
	end := b.clock.Add(period)
	for !b.Deadline().IsZero() && !b.Deadline().After(end) {
		b.clock = b.Deadline()
		b.settle()
	}
	b.clock = end
}

func (b *bed) end(leg int, end End) {
	b.ended[leg] = true
	if end != Lost {
		b.ConfirmEOF(leg)
	}
	b.SetEnd(leg, end)
}

var (
	ends    = map[string]End{"eof": Running, "succeeds": Succeeded, "fails": Failed, "closes": Closed, "killed": Killed, "lost": Lost}
	drifts  = [...]string{Absent: "absent", Interrupted: "interrupted", Late: "late", OtherEnd: "other end", OtherOutput: "other output"}
	results = [...]string{"open", "complete", "abandoned", "server lost", "outputs differ"}
)

// do runs a line of a script: "WHO VERB TEXT". It returns false if it does not know the line.
func (b *bed) do(line string) bool {
	who, rest, _ := strings.Cut(line, " ")
	verb, text, _ := strings.Cut(rest, " ")
	leg := map[string]int{"s1": 0, "s2": 1}[who]
	if end, ok := ends[verb]; ok {
		b.end(leg, end)
		return true
	}
	switch cmp.Or(verb, who) {
	case "terminal":
		b.SetTerminal()
	case "tunnel":
		b.isTunnel = true
	case "silent":
		b.SetSilent(leg, true)
	case "ends":
		b.input(Data, "<eof>", 0)
	case "reads":
		b.blocked[leg][Data] = false
	case "waits":
		period, err := time.ParseDuration(text)
		b.wait(period)
		return err == nil
	case "oversleeps":
		b.clock = b.Deadline().Add(time.Second)
	case "types":
		b.input(Data, text, len(text))
	case "floods":
		b.input(Data, "<flood>", QueueLimit)
	case "requests":
		b.input(Requests, "<"+text+">", 0)
	case "leaves":
		b.Abandon()
		b.input(Data, "<close>", 0)
	case "prints":
		b.unread[leg][Stdout] = append(b.unread[leg][Stdout], Piece{Data: []byte(text)})
	case "warns":
		b.unread[leg][Stderr] = append(b.unread[leg][Stderr], Piece{Data: []byte(text)})
	case "lists": // one name, which is a number
		name, _ := strconv.ParseUint(text, 10, 64)
		b.unread[leg][Stdout] = append(b.unread[leg][Stdout], Piece{Data: []byte(text), Key: []byte("name"), Unordered: name})
	case "blocks":
		b.blocked[leg][Data] = true
	case "hesitates", "replies":
		b.blocked[leg][Requests] = verb == "hesitates"
	case "refuses":
		b.refuses[leg] = true
	default:
		return false
	}
	return true
}

func (b *bed) String() string {
	state := []string{results[b.Result()], fmt.Sprint("primary s", b.Primary()+1)}
	for _, flag := range []struct {
		name  string
		isSet bool
	}{{"backup", b.Live(1 - b.Primary())}, {"protected", b.Protected()}, {"differed", b.OutputsHaveDiffered()}, {"eof", b.EOF()}, {"done", b.Done()}} {
		if flag.isSet {
			state = append(state, flag.name)
		}
	}
	for leg := range Legs {
		if drift := b.Drift(leg); drift != NoDrift {
			state = append(state, fmt.Sprintf("s%d %s", leg+1, drifts[drift]))
		}
	}
	return fmt.Sprintf("%s; client %q %q; s1 %q; s2 %q", strings.Join(state, ", "), b.got[Stdout], b.got[Stderr], b.fed[0], b.fed[1])
}

// TestScripts runs testdata/scripts. "new NAME" begins with a new channel, and "then" continues.
func TestScripts(t *testing.T) {
	var b *bed
	datadriven.RunTest(t, "testdata/scripts", func(t *testing.T, d *datadriven.TestData) string {
		if d.Cmd == "new" {
			b = newBed()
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
