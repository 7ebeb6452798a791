package ordinarydays

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"sttcp/configs"
)

// trial is all that happens in one lab. The files in testdata show its text form.
type trial struct {
	service        service
	hasTLS         bool // the gateway terminates TLS
	hasThirdServer bool
	wire           []impairment
	neighbour      script // a stranger runs it on thousands of connections to another service; nil: no stranger
	event          event
	scripts        []script
}

// service is a mode of the gateway, with a dialect that the mode understands.
type service struct {
	name    string
	mode    configs.Mode
	dialect dialect
	keys    string
}

var services = []service{
	{"forward", configs.ModeForward, inBytes, "legs: 1"},
	{"move-on-drain", configs.ModeMoveOnDrain, inLines, "legs: 1\nsession: {replay: nothing, framing: lines, on_failure: close}"},
	{"move", configs.ModeMove, inLines, "legs: 1\nsession: {replay: nothing, framing: lines, on_failure: move}"},
	{"resume", configs.ModeResume, inHTTP, "protocol: http"},
	{"mirror", configs.ModeMirror, inBytes, "legs: 2"},
	{"mirror-join", configs.ModeMirrorJoin, inLines, "legs: 2\nsession: {replay: nothing, framing: lines}"},
	{"mirror-resume", configs.ModeMirrorResume, inHTTP, "legs: 2\nprotocol: http"},
	{"stateful", configs.ModeStateful, inBytes, "stateful: true"},
	{"stateful-http", configs.ModeStateful, inHTTP, "stateful: true\nprotocol: http"},
}

func serviceNamed(name string) (service, error) {
	for _, s := range services {
		if s.name == name {
			return s, nil
		}
	}
	return service{}, fmt.Errorf("%q is no service", name)
}

func (s service) does() configs.ModeTraits { return configs.Modes[s.mode] }
func (s service) hasTwoLegs() bool         { return s.does().WritesTo != configs.OneServer }

// legs returns the number of servers that have a connection.
func (s service) legs() int {
	if s.hasTwoLegs() {
		return 2
	}
	return 1
}

// servers returns the hosts behind the gateway.
func (t trial) servers() []string {
	if t.hasThirdServer {
		return []string{"s1", "s2", "s3"}
	}
	return []string{"s1", "s2"}
}

// impairment is a property of a host's cable or of its TCP. By default, cables are clean and hosts use CUBIC. s3 has the flaws of s2.
type impairment struct{ host, name string }

const (
	batched      = "batched"
	reordering   = "reordering"
	lossy        = "lossy"
	distant      = "distant"
	smallMTU     = "small-mtu"
	bbr          = "bbr"
	noTimestamps = "no-timestamps"
	noSACK       = "no-sack"
)

var (
	flawNames   = []string{batched, reordering, lossy, distant, smallMTU, bbr, noTimestamps, noSACK}
	flawedHosts = []string{"client", "s1", "s2"}
)

func (t trial) hasFlaw(names ...string) bool {
	return slices.ContainsFunc(t.wire, func(f impairment) bool { return slices.Contains(names, f.name) })
}

func (t trial) isUneven() bool { return t.hasFlaw(batched, reordering, lossy) }

// event happens once in a trial. Each script is at another step then. The zero value is no event.
type event struct {
	name   string
	victim string // "gateway", a server, or servers that fail together, such as "s1+s3"
	at     int    // ms
}

const (
	kill       = "kill"
	cut        = "cut"
	hang       = "hang" // the server's program stops, while its kernel goes on accepting and acknowledging
	drain      = "drain"
	reload     = "reload"
	switchover = "switchover"
	takeover   = "takeover" // the active gateway loses its power

	failHandlers = "fail-handlers" // the backup's handlers fail as the scripts say, and the primary accepts no further connection
)

// promisedPauses has the longest pause that docs/GUARANTEES.md names for each event.
var promisedPauses = map[string]time.Duration{
	kill:       300 * time.Millisecond,
	cut:        4 * time.Second,
	hang:       2 * time.Second, // on top of lag.limit
	drain:      300 * time.Millisecond,
	reload:     500 * time.Millisecond,
	switchover: 300 * time.Millisecond,
	takeover:   4 * time.Second, // 2 s, and as long again until TCP retransmits

	failHandlers: 2 * time.Second, // on top of lag.limit
}

func (e event) exists() bool             { return e.name != "" }
func (e event) losesServer() bool        { return e.name == kill || e.silencesServer() }
func (e event) silencesServer() bool     { return e.name == cut || e.name == hang }
func (e event) stallsProgram() bool      { return e.name == hang || e.name == failHandlers }
func (e event) movesAddress() bool       { return e.name == switchover || e.name == takeover }
func (e event) victims() []string        { return strings.Split(e.victim, "+") }
func (e event) strikes(host string) bool { return slices.Contains(e.victims(), host) }

func (t trial) with(scripts ...script) trial {
	t.scripts = scripts
	return t
}

func (t trial) String() string {
	lines := []string{"service " + t.service.name}
	if t.hasTLS {
		lines = append(lines, "tls")
	}
	if t.hasThirdServer {
		lines = append(lines, "third-server")
	}
	for _, f := range t.wire {
		lines = append(lines, "wire "+f.host+" "+f.name)
	}
	if t.neighbour != nil {
		lines = append(lines, "neighbour "+t.neighbour.String())
	}
	if t.event.exists() {
		lines = append(lines, fmt.Sprintf("event %s %s %d", t.event.name, t.event.victim, t.event.at))
	}
	for _, s := range t.scripts {
		lines = append(lines, "script "+s.String())
	}
	return strings.Join(lines, "\n")
}

func readTrial(file string) (trial, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return trial{}, err
	}
	return parseTrial(string(text))
}

func parseTrial(text string) (t trial, err error) {
	for line := range strings.Lines(text) {
		if err := t.parseLine(strings.TrimSpace(line)); err != nil {
			return t, fmt.Errorf("line %q: %w", line, err)
		}
	}
	if t.service.name == "" || t.scripts == nil {
		return t, errors.New("a trial needs a service and a script")
	}
	if t.event.strikes("s3") && !t.hasThirdServer {
		return t, errors.New("the event needs a third server")
	}
	return t, nil
}

func (t *trial) parseLine(line string) (err error) {
	switch key, rest, _ := strings.Cut(line, " "); key {
	case "", "#":
	case "service":
		t.service, err = serviceNamed(rest)
	case "tls":
		t.hasTLS = true
	case "third-server":
		t.hasThirdServer = true
	case "wire":
		host, name, _ := strings.Cut(rest, " ")
		if !slices.Contains(flawedHosts, host) || !slices.Contains(flawNames, name) {
			return errors.New("unknown host or flaw")
		}
		t.wire = append(t.wire, impairment{host, name})
	case "neighbour":
		t.neighbour, err = parseScript(rest)
	case "event":
		_, err = fmt.Sscan(rest, &t.event.name, &t.event.victim, &t.event.at)
		if promisedPauses[t.event.name] == 0 {
			return errors.New("unknown event")
		}
	case "script":
		var s script
		s, err = parseScript(rest)
		t.scripts = append(t.scripts, s)
	default:
		return errors.New("unknown key")
	}
	return err
}
