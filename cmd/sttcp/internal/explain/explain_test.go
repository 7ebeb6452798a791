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
	"sttcp/e2e/lab/labtest"
	"sttcp/proxy/capture"
)

const serviceFile = `node: {name: g1}
virtual_ips:
- name: front
  addresses: [{address: 10.9.0.100/24, interface: eth0}]
  services:
  - name: app
    ports: [7000]
    servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}]
`

// script is the input of the command "watch [width=N] [format=F] [all]" in testdata. Its lines are:
//
//	key: value          a key of the service
//	open [late]         begins a connection, to which the next lines belong
//	conn N              continues the nth connection
//	SENDER "bytes" ...  SENDER is client, primary, backup or both; N*"bytes" repeats them
//	SENDER fin          also reset and gap
//	close
//	tick
type script struct {
	keys    string
	options Options
	records []capture.Record
}

const tick capture.Kind = "tick"

var (
	senders = map[string][]capture.Stream{
		"client": {capture.Client}, "primary": {capture.Primary}, "backup": {capture.Backup},
		"both": {capture.Primary, capture.Backup},
	}
	quotedBytes = regexp.MustCompile(`(?:(\d+)\*)?("(?:[^"\\]|\\.)*")`)
)

func parseScript(t *testing.T, d *datadriven.TestData) (s script) {
	var format string
	d.MaybeScanArgs(t, "width", &s.options.Width)
	d.MaybeScanArgs(t, "format", &format)
	s.options.Format, s.options.All = Format(format), d.HasArg("all")
	var conn, conns uint64
	for line := range strings.Lines(d.Input) {
		line = strings.TrimSpace(line)
		first, rest, _ := strings.Cut(line, " ")
		switch {
		case strings.HasSuffix(first, ":"):
			s.keys += "    " + line + "\n"
		case first == "open":
			conns++
			conn = conns
			s.records = append(s.records, capture.Record{Conn: conn, Kind: capture.Open, Late: rest == "late",
				Client: fmt.Sprintf("10.9.0.2:%d", 40000+conn), Servers: [2]string{"s1", "s2"}})
		case first == "conn":
			conn, _ = strconv.ParseUint(rest, 10, 64)
		case first == "close", first == "tick":
			s.records = append(s.records, capture.Record{Conn: conn, Kind: capture.Kind(first)})
		case senders[first] == nil:
			d.Fatalf(t, "unknown line: %s", line)
		}
		for _, stream := range senders[first] {
			r := capture.Record{Conn: conn, Stream: stream, Kind: capture.Kind(rest)}
			for _, match := range quotedBytes.FindAllStringSubmatch(rest, -1) {
				times, _ := strconv.Atoi(cmp.Or(match[1], "1"))
				data, err := strconv.Unquote(match[2])
				if err != nil {
					d.Fatalf(t, "%s: %v", line, err)
				}
				r.Kind, r.Data = capture.Data, append(r.Data, strings.Repeat(data, times)...)
			}
			s.records = append(s.records, r)
		}
	}
	return s
}

func settingsWith(t testing.TB, keys string) Settings {
	config, err := configs.Parse("test", []byte(serviceFile+keys), configs.Host{})
	if err != nil {
		t.Fatalf("%v\n%s", err, keys)
	}
	return SettingsOf(&config.VirtualIPs[0].Services[0])
}

func watch(t testing.TB, settings Settings, options Options, records []capture.Record) (string, Result) {
	var out strings.Builder
	options.Now = time.Date(2026, time.December, 26, 11, 0, 0, 0, time.UTC) // when the programs were recorded
	c, err := New(&out, settings, options)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range records {
		if r.Kind == tick {
			c.Tick()
		} else {
			c.Add(r)
		}
	}
	result, err := c.Advise()
	if err != nil || c.buffered != 0 {
		t.Fatalf("error: %v; %d bytes count as buffered", err, c.buffered)
	}
	isUnprintable := func(r rune) bool { return r != '\n' && (r < ' ' || r > '~') }
	if i := strings.IndexFunc(out.String(), isUnprintable); i >= 0 && !options.Color {
		t.Fatalf("the output has a byte that is not printable: %q", out.String()[i:])
	}
	return out.String(), result
}

// TestScripts compares the output with that in testdata; -rewrite stores it. Files that are named after a program have
// the bytes of two real instances.
func TestScripts(t *testing.T) {
	seed := labtest.Seed(t)
	datadriven.Walk(t, "testdata/scripts", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			s := parseScript(t, d)
			settings := settingsWith(t, s.keys)
			out, _ := watch(t, settings, s.options, s.records)
			checkWidth(t, out, max(s.options.Width, minWidth))
			checkKeys(t, s, out)
			random := rand.New(rand.NewPCG(seed, 0))
			for range 20 {
				if other, _ := watch(t, settings, s.options, reschedule(random, s.records)); adviceIn(other) != adviceIn(out) {
					t.Errorf("%s: another schedule gives other advice:\n%s", d.Pos, other)
					break
				}
			}
			return strings.ReplaceAll(out, "\n\n", "\n.\n") // an empty line would end the expected output
		})
	})
}

// adviceIn returns the advice without evidence and numbers. Where responses have nothing in common, a lag can move their ends.
func adviceIn(out string) string {
	_, advice, _ := strings.Cut(out, "Watched ")
	conclusions := regexp.MustCompile(`(?m)^(?:A connection|The command|Not compared|The responses|    [^ ]+:|        (?:# )?- ).*`)
	return strings.Join(conclusions.FindAllString(advice, -1), "\n")
}

func checkWidth(t *testing.T, out string, width int) {
	for line := range strings.SplitSeq(out, "\n") {
		if isMask := strings.HasSuffix(line, "'"); len(line) > width && !isMask {
			t.Errorf("a line has more than %d columns: %s", width, line)
		}
	}
}

var (
	offeredKeys = regexp.MustCompile(`reload.:\n\n((?:    .*\n)+)`)
	claim       = regexp.MustCompile(`accepts\s+(\d+)\s+of\s+(\d+)`)
	uncertain   = regexp.MustCompile(`# (- '|compare:|  mask:)`)
)

// checkKeys pastes the offered keys into the service, and watches again.
func checkKeys(t *testing.T, s script, out string) {
	offered := offeredKeys.FindStringSubmatch(out)
	if offered == nil {
		return
	}
	keys := offered[1]
	for line := range strings.Lines(s.keys) {
		if name, _, _ := strings.Cut(line, ":"); !strings.Contains(keys, name+":") {
			keys += line
		}
	}
	var covered, total int
	if numbers := claim.FindStringSubmatch(out); numbers != nil {
		covered, _ = strconv.Atoi(numbers[1])
		total, _ = strconv.Atoi(numbers[2])
	}
	if again, result := watch(t, settingsWith(t, keys), s.options, s.records); result.Differing != total-covered {
		t.Errorf("with the offered keys, %d exchanges differ instead of %d:\n%s", result.Differing, total-covered, again)
	}
	again, result := watch(t, settingsWith(t, uncertain.ReplaceAllString(keys, "$1")), s.options, s.records)
	if isPromised := !regexp.MustCompile(`not\s+protect`).MatchString(out); isPromised && result.Differing > 0 {
		t.Errorf("with the masks in comments too, %d exchanges differ:\n%s", result.Differing, again)
	}
}

// reschedule cuts the records at random places, lets the backup lag, and adds ticks.
func reschedule(random *rand.Rand, records []capture.Record) (out []capture.Record) {
	var late []capture.Record
	catchUp := func(n int) { out, late = append(out, late[:n]...), late[n:] }
	for _, r := range records {
		var parts []capture.Record
		for len(r.Data) > 1 && random.IntN(2) == 0 {
			part, n := r, 1+random.IntN(len(r.Data)-1)
			part.Data, r.Data = r.Data[:n], r.Data[n:]
			parts = append(parts, part)
		}
		parts = append(parts, r)
		if r.Stream == capture.Backup {
			late = append(late, parts...)
		} else if r.Kind == capture.Data {
			out = append(out, parts...)
		} else {
			catchUp(len(late))
			out = append(out, r)
		}
		if random.IntN(3) == 0 {
			catchUp(random.IntN(len(late) + 1))
		}
		if isBetweenResponses := r.Stream == capture.Client && r.Kind == capture.Data; isBetweenResponses && random.IntN(3) == 0 {
			out = append(out, capture.Record{Kind: tick})
		}
	}
	catchUp(len(late))
	return out
}

func exchangeRecords(conn uint64, request, primary, backup string) []capture.Record {
	return []capture.Record{
		{Conn: conn, Kind: capture.Open},
		{Conn: conn, Kind: capture.Data, Stream: capture.Client, Data: []byte(request)},
		{Conn: conn, Kind: capture.Data, Stream: capture.Primary, Data: []byte(primary)},
		{Conn: conn, Kind: capture.Data, Stream: capture.Backup, Data: []byte(backup)},
	}
}

// TestTomorrow derives a mask from two values, and applies it to two later ones.
func TestTomorrow(t *testing.T) {
	for _, values := range [][4]string{
		{"Sat, 26 Dec 2026 11:00:01 GMT", "Sat, 26 Dec 2026 11:00:02 GMT",
			"Sun, 31 Jan 2027 23:59:59 GMT", "Mon, 1 Feb 2027 00:00:00 GMT"},
		{"Sat Dec 26 11:00:01 2026", "Sat Dec 26 11:00:02 2026", "Sun Jan 31 23:59:59 2027", "Mon Feb  1 00:00:00 2027"},
		{"2026-12-26T11:00:01.12Z", "2026-12-26T11:00:01.13Z", "2026-12-31T23:59:59.999Z", "2027-01-01T00:00:00Z"},
		{"9:00:01", "9:00:02", "9:59:59", "10:00:00"},
		{"1798282801", "1798282802", "1799999999", "1800000000"},
		{"pid=98", "pid=99", "pid=7", "pid=4194303"},
		{"took 3ms", "took 4ms", "took 0.5ms", "took 1200ms"},
		{"\x00\x07\x6b\x2f\xa1\xf0\x00\x00", "\x00\x07\x6b\x2f\xa1\xf1\x00\x00",
			"\x00\x07\x6b\xc3\xa4\xff\x00\x00", "\x00\x07\x6c\x00\x00\x00\x00\x00"},
	} {
		records := func(a, b string) []capture.Record { return exchangeRecords(1, "get\n", "at "+a+"\n", "at "+b+"\n") }
		out, _ := watch(t, settingsWith(t, ""), Options{}, records(values[0], values[1]))
		keys := offeredKeys.FindStringSubmatch(out)
		if keys == nil {
			t.Fatalf("no keys for %q:\n%s", values, out)
		}
		settings := settingsWith(t, uncertain.ReplaceAllString(keys[1], "$1"))
		if again, result := watch(t, settings, Options{}, records(values[2], values[3])); result.Differing > 0 {
			t.Errorf("%s\ndo not cover %q:\n%s", keys[1], values[2:], again)
		}
	}
}

func TestTickPrintsWhatIsComplete(t *testing.T) {
	var out strings.Builder
	c, _ := New(&out, Settings{}, Options{Color: true})
	for _, r := range exchangeRecords(1, "get\n", "pid 123\n", "pid 4") {
		c.Add(r)
	}
	for range 3 {
		c.Tick()
	}
	if out.Len() > 0 {
		t.Fatalf("the backup has not ended its line:\n%s", &out)
	}
	c.Add(capture.Record{Conn: 1, Kind: capture.Data, Stream: capture.Backup, Data: []byte("\n")})
	c.Tick()
	c.Tick()
	if !strings.Contains(out.String(), "pid \x1b[1;31m4\x1b[m") {
		t.Errorf("two ticks after the responses: %q", &out)
	}
}

func TestMemoryIsBounded(t *testing.T) {
	c, _ := New(&strings.Builder{}, Settings{}, Options{})
	piece := strings.Repeat("x", maxPiece)
	for conn := range uint64(maxConns + 1) {
		for _, r := range exchangeRecords(conn, "get\n", piece[:20<<10], "") {
			c.Add(r)
		}
	}
	if c.buffered > maxBuffered+maxPiece || len(c.conns) > maxConns {
		t.Errorf("%d bytes of %d connections wait for the backup", c.buffered, len(c.conns))
	}
	c, _ = New(&strings.Builder{}, Settings{}, Options{})
	for i := range 2 * maxSamples {
		for _, r := range exchangeRecords(1, piece[:4<<10], fmt.Sprintf("pid %d\n", i), "pid 0\n") {
			c.Add(r)
		}
		c.Add(capture.Record{Conn: 1, Kind: capture.Close})
	}
	if len(c.samples) > maxSamples || c.sentBytes > maxSentBytes+maxPiece || c.shown != 1 {
		t.Errorf("kept %d samples and %d bytes of requests, and showed %d", len(c.samples), c.sentBytes, c.shown)
	}
}

// FuzzComparison checks that any bytes give printable output, that configs accepts the offered keys, and that only equal
// streams count as equal. A byte 0xfe begins a record, and the next one chooses its kind.
func FuzzComparison(f *testing.F) {
	f.Add([]byte("\xfe\x02get\n\xfe\x00id=12 at 10:00:01\n\xfe\x01id=345 at 10:00:02\n\xfe\x02put 12\n\xfe\x03\xfe\x03\xfe\x05"))
	f.Add([]byte("\xfe\x02GET / HTTP/1.1\r\n\r\n\xfe\x00HTTP/1.1 200 OK\r\nDate: 1\r\n\r\na" +
		"\xfe\x01HTTP/1.1 200 OK\r\nDate: 22\r\n\r\nb"))
	f.Add([]byte("\xfe\x00\x00\x01\x02\xff\x1b[2J\x00\x00\x00\x00\xfe\x01\x00\x01\x02\x80\x1b[2J\x00\x00\x00\x00\xfe\x09"))
	settings := settingsWith(f, "")
	f.Fuzz(func(t *testing.T, input []byte) {
		records := []capture.Record{{Kind: capture.Open, Client: string(input[:min(len(input), 4)])}}
		var streams [3][]byte
		for part := range bytes.SplitSeq(input, []byte{0xfe}) {
			if len(part) == 0 {
				continue
			}
			kinds := []capture.Kind{capture.Data, tick, capture.Fin, capture.Gap}
			r := capture.Record{Stream: capture.Stream(part[0] % 3), Kind: kinds[part[0]/3%4]}
			if r.Kind == capture.Data {
				r.Data = part[1:]
				streams[r.Stream] = append(streams[r.Stream], r.Data...)
			}
			records = append(records, r)
		}
		out, _ := watch(t, settings, Options{}, records)
		if keys := offeredKeys.FindStringSubmatch(out); keys != nil {
			settingsWith(t, uncertain.ReplaceAllString(keys[1], "$1"))
		}
		hasEnd := slices.ContainsFunc(records, func(r capture.Record) bool { return r.Kind == capture.Fin || r.Kind == capture.Gap })
		out, result := watch(t, Settings{}, Options{}, records)
		seemsEqual := result.Differing == 0 && !strings.Contains(out, "Not compared")
		if !hasEnd && seemsEqual != bytes.Equal(streams[0], streams[1]) {
			t.Errorf("the streams are %q and %q:\n%s", streams[0], streams[1], out)
		}
	})
}

func TestHostMaskDoesNotCoverData(t *testing.T) {
	records := func(bodies ...string) []capture.Record {
		const head = "HTTP/1.1 200 OK\r\nContent-Length: 8\r\nX-Served-By: "
		return exchangeRecords(1, "GET / HTTP/1.1\r\n\r\n", head+"s1\r\n\r\n"+bodies[0], head+"s2\r\n\r\n"+bodies[1])
	}
	out, _ := watch(t, settingsWith(t, ""), Options{}, records("seat s1\n", "seat s1\n"))
	keys := offeredKeys.FindStringSubmatch(out)
	if keys == nil {
		t.Fatalf("no keys:\n%s", out)
	}
	if again, result := watch(t, settingsWith(t, keys[1]), Options{}, records("seat s1\n", "seat s2\n")); result.Differing != 1 {
		t.Errorf("%s\ncover the body:\n%s", keys[1], again)
	}
}

// TestBackupPausesWithinAnResponse lets the backup pause after a binary difference, while the primary gives its next response.
func TestBackupPausesWithinAnResponse(t *testing.T) {
	const head, tail, next = "\x00\x01\x02\x03\x00\x00\x00\x00", "\x00mysql_native_password\x00", "\x07\x00\x00\x02\x00\x00\x00\x00"
	data := func(stream capture.Stream, text string) capture.Record {
		return capture.Record{Conn: 1, Kind: capture.Data, Stream: stream, Data: []byte(text)}
	}
	records := append(exchangeRecords(1, "\x01", head+"w_Sap0;wi'%$"+tail, head+"}F#xY46Ry+e@"+tail[:1]),
		data(capture.Client, "\x02"), data(capture.Primary, next),
		capture.Record{Kind: tick}, capture.Record{Kind: tick}, data(capture.Backup, tail[1:]+next))
	if out, result := watch(t, settingsWith(t, ""), Options{}, records); result.Exchanges != 2 || strings.Contains(out, "Not compared") {
		t.Errorf("the pause has moved the end of a response:\n%s", out)
	}
}
