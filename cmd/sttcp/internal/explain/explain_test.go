package explain

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"sttcp/configs"
	"sttcp/e2e/harness/golden"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/streams/compare"
)

const (
	client  = 2 // as the sender of a step
	nobody  = 3 // the step is a pause
	theFile = `node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
`
)

// step is a line of a script:
//
//	N SENDER "bytes" ...  in connection N. SENDER is client, s1, s2 or both; 3*"bytes" repeats the bytes
//	N SENDER closes
//	N pause DURATION
type step struct {
	conn, sender int
	data         []byte
	pause        time.Duration
}

var (
	senders     = map[string][]int{"s1": {0}, "s2": {1}, "both": {0, 1}, "client": {client}, "pause": {nobody}}
	quotedBytes = regexp.MustCompile(`(?:(\d+)\*)?("(?:[^"\\]|\\.)*")`)
)

func parseScript(t *testing.T, d *datadriven.TestData) (steps []step) {
	for line := range strings.Lines(d.Input) {
		var s step
		var sender, rest string
		if _, err := fmt.Sscan(line, &s.conn, &sender, &rest); err != nil || senders[sender] == nil {
			d.Fatalf(t, "unknown line: %s", line)
		}
		s.pause, _ = time.ParseDuration(rest)
		for _, match := range quotedBytes.FindAllStringSubmatch(line, -1) {
			times, _ := strconv.Atoi(cmp.Or(match[1], "1"))
			data, err := strconv.Unquote(match[2])
			if err != nil {
				d.Fatalf(t, "%s: %v", line, err)
			}
			s.data = append(s.data, strings.Repeat(data, times)...)
		}
		for _, s.sender = range senders[sender] {
			steps = append(steps, s)
		}
	}
	return steps
}

// play runs a trial. A client sends only when it has all bytes of the primary, and must get exactly these bytes. The printed
// YAML must be valid with each of its choices. play returns the service that it describes, after NeedsMasks with the masks.
func play(t testing.TB, service Service, steps []step) (string, Verdict, *configs.Service) {
	trial := NewTrial(service)
	now := time.Date(2027, time.January, 1, 9, 0, 30, 0, time.UTC)
	var conns []*ComparedConn
	owed := map[*ComparedConn][]byte{}
	release := func(c *ComparedConn) time.Time {
		released, again := c.Release(now)
		if !bytes.HasPrefix(owed[c], released) {
			t.Fatalf("the client gets %q instead of %q", released, owed[c])
		}
		owed[c] = owed[c][len(released):]
		return again
	}
	await := func(c *ComparedConn) {
		for again := release(c); len(owed[c]) > 0; again = release(c) {
			if !again.After(now) {
				t.Fatalf("the client never gets %q", owed[c])
			}
			now = again
		}
	}
	for _, s := range steps {
		for len(conns) < s.conn {
			conns = append(conns, trial.Open(now))
		}
		c := conns[s.conn-1]
		now = now.Add(s.pause)
		switch {
		case s.sender == client && len(s.data) > 0:
			await(c)
			c.Request(now, s.data)
			c.Sent(now)
		case s.sender == client:
			c.Leave()
		case s.sender < client && c.Accepts(s.sender):
			c.Response(now, s.sender, s.data)
			if s.sender == 0 {
				owed[c] = append(owed[c], s.data...)
			}
		}
		release(c)
	}
	for _, c := range conns {
		await(c)
		c.Close(now)
	}
	report, verdict := trial.Report(false)
	checkPrintable(t, report)
	if _, err := configs.Parse("test", []byte(report[strings.Index(report, "\nservices:"):]), configs.HostChecks{}); err != nil {
		t.Fatalf("the YAML is not a whole file: %v", err)
	}
	printed := report[strings.Index(report, "\n      - name: "):]
	parse := func(text string) *configs.Service {
		config, err := configs.Parse("test", []byte(theFile+text), configs.HostChecks{})
		if err != nil {
			t.Fatalf("%v\n%s", err, text)
		}
		return config.Service("app")
	}
	twoLegs := caution.ReplaceAllString(printed, "$1$2")
	parse(strings.Replace(twoLegs, "stateful: false", "stateful: true", 1))
	if masked := parse(twoLegs); verdict == NeedsMasks {
		return report, verdict, masked
	}
	return report, verdict, parse(printed)
}

// caution matches what an operator deletes to get two legs, and captures an indentation.
var caution = regexp.MustCompile(`(?m)^ +legs: 1\n +# If .*\n|, backup: true|^( +# (?:# )?(?:One|If stateful,) .*)|^( +)# `)

func checkPrintable(t testing.TB, text string) {
	if i := strings.IndexFunc(text, func(r rune) bool { return r != '\n' && (r < ' ' || r > '~') }); i >= 0 {
		t.Fatalf("the output has a byte that is not printable: %q", text[i:])
	}
}

var unknownService = Service{
	Name: "app", Protocol: configs.ProtocolAuto, Servers: [2]Server{{"s1", "10.9.0.11", 7000}, {"s2", "10.9.0.12", 7000}},
}

// checkPromise compares each connection's whole streams under the printed masks, as far as both servers have sent them.
func checkPromise(t testing.TB, printed *configs.Service, steps []step) {
	streams, ended := map[int][2][]byte{}, map[[2]int]bool{}
	for _, s := range steps {
		if text, stream := streams[s.conn], [2]int{s.conn, s.sender}; s.sender < client && !ended[stream] {
			text[s.sender] = append(text[s.sender], s.data...)
			streams[s.conn] = text
			ended[stream] = len(s.data) == 0
		}
	}
	for _, text := range streams {
		if printed.Legs == 2 && compare.UnderMasks(printed.Compare.Mask, text, [2]int{}, true).Differs {
			t.Fatalf("two legs are promised, but %q differ under %q", text, printed.Compare.Mask)
		}
	}
}

// resegment cuts the servers' writes at random line ends.
func resegment(random *rand.Rand, steps []step) (cut []step) {
	for _, s := range steps {
		if n := bytes.LastIndexByte(s.data[:random.IntN(max(len(s.data), 1))], '\n') + 1; n > minUnique && s.sender < client {
			cut = append(cut, step{conn: s.conn, sender: s.sender, data: s.data[:n]})
			s.data = s.data[n:]
		}
		cut = append(cut, s)
	}
	return cut
}

// boilerplate matches the parts of a report that only the command "report" shows.
var boilerplate = regexp.MustCompile(`(?m)^(?:  - (?:Both servers execute|Not seen: other|The gateway does not|Only you|With .legs|A write in|Difference \d+:).*\n` +
	`(?:    .*\n)*|(?:This is a complete|services:|Compared| +(?:- name|ports|servers|(?:# )?stateful|- \{|(?:# )+If)).*\n|\n)`)

// TestScripts compares the reports with those in testdata; STTCP_UPDATE=1 stores them. The commands are "try" and "report". Files in
// testdata/programs have the bytes of two real instances.
func TestScripts(t *testing.T) {
	golden.Scripts(t)
	seed := labtest.Seed(t)
	for _, folder := range []string{"testdata/evidence", "testdata/programs"} {
		datadriven.Walk(t, folder, func(t *testing.T, path string) {
			random := rand.New(rand.NewPCG(seed, 0))
			datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
				steps := parseScript(t, d)
				report, verdict, printed := play(t, unknownService, steps)
				checkPromise(t, printed, steps)
				if other, got, _ := play(t, unknownService, resegment(random, steps)); (got < Unsure) != (verdict < Unsure) {
					t.Errorf("%s: other segments give another verdict:\n%s", d.Pos, other)
				}
				if verdict == NeedsMasks {
					masked := unknownService
					masked.Masks = printed.OwnMasks()
					if other, got, _ := play(t, masked, steps); got != Works {
						t.Errorf("%s: a second trial with the printed masks says:\n%s", d.Pos, other)
					}
				}
				if d.Cmd == "report" {
					return report
				}
				return boilerplate.ReplaceAllString(report, "")
			})
		})
	}
}

// FuzzTrial plays a dialogue on two connections. "|" separates its steps, whose first byte selects the sender.
func FuzzTrial(f *testing.F) {
	f.Add([]byte("0node at alpha\n|1node at beta\n|2time\n|0it is 09:00:30\n|1it is 09:00:31\n|0|1"))
	f.Add([]byte("2GET / HTTP/1.1\r\n\r\n|0HTTP/1.1 200 OK\r\nDate: 1\r\nId: ab+c=\r\n\r\n|1HTTP/1.1 200 OK\r\nDate: 22\r\nId: ab/d==\r\n\r\n"))
	f.Add([]byte("2\x00|0\x00\x01\x6b\x37\x6b\x2e\x00\x00|1\x00\x01\x6b\x37\x6b\x2f\x00\x00|3|0PING\nat 1798794030\n|1at 1798794030\n"))
	f.Fuzz(func(t *testing.T, dialogue []byte) {
		var steps []step
		for conn := 1; conn <= 2; conn++ {
			for part := range bytes.FieldsFuncSeq(head(dialogue, compare.MaskContext), func(r rune) bool { return r == '|' }) {
				steps = append(steps, step{conn, int(part[0] % 4), part[1:], time.Duration(part[0]%4/nobody) * time.Second})
			}
		}
		_, _, printed := play(t, unknownService, steps)
		checkPromise(t, printed, steps)
		a, b, _ := bytes.Cut(dialogue, []byte("|"))
		checkPrintable(t, Sample(compare.DifferenceSample{Text: [2][]byte{a, b}}, configs.ProtocolSMTP.Masks()))
	})
}

func TestSample(t *testing.T) {
	got := Sample(compare.DifferenceSample{
		At: time.Date(2027, time.January, 1, 9, 0, 0, 0, time.Local), Client: "10.8.0.10:51234", Place: "they differ at byte 40",
		Servers: [2]string{"s1", "s2"},
		Text:    [2][]byte{[]byte("Node: alpha\r\nId: 1\r\nAge: 7\r\nthe rest is cut"), []byte("Node: beta\r\nId: 2\r\nAge: 12\r\nthe r")},
	}, []*regexp.Regexp{regexp.MustCompile(`Id: \d+\r`)})
	const want = `2027-01-01 09:00:00, client 10.8.0.10:51234: they differ at byte 40
  s1   Node: alpha
  s2   Node: beta
             ^^^^^
  s1   Age: 7
  s2   Age: 12
            ^^
`
	if got != want {
		t.Errorf("got\n%s", got)
	}
}

// A difference for which the trial has no room any more must not count as equal.
func TestFullTrialIsUnsure(t *testing.T) {
	respond := func(a, b string) []step {
		return []step{{1, client, []byte("next\n"), 0}, {1, 0, []byte(a), 0}, {1, 1, []byte(b), 0}}
	}
	service, padding := unknownService, strings.Repeat(".", maxPiece/2)
	service.Masks = []*regexp.Regexp{regexp.MustCompile(`id \d\n`)}
	steps := slices.Repeat(respond("id 1\n"+padding, "id 2\n"+padding), maxExchangeBytes/maxPiece+1)
	if report, verdict, _ := play(t, service, steps); verdict != Works {
		t.Errorf("with masked differences:\n%s", report)
	}
	if report, verdict, _ := play(t, service, append(steps, respond("yes\n", "no\n")...)); verdict != Unsure {
		t.Errorf("with a further difference:\n%s", report)
	}
}

func TestSuggestedStateful(t *testing.T) {
	for protocol, want := range map[configs.Protocol]string{"smtp": "true", "hl7": "true", "redis": "true", "telnet": "false"} {
		service := unknownService
		service.Protocol = protocol
		if report, _ := NewTrial(service).Report(false); !strings.Contains(report, "stateful: "+want+" #") {
			t.Errorf("protocol %s does not get stateful: %s in\n%s", protocol, want, report)
		}
	}
}
