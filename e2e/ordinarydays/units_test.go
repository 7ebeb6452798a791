package ordinarydays

import (
	"errors"
	"io"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/operator/status"
)

// The tests in this file need no lab.

func mustParse(t *testing.T, text string) trial {
	t.Helper()
	parsed, err := parseTrial(text)
	labtest.Must(t, err)
	return parsed
}

func TestSeedAndTextRepeatTrial(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		seed := rapid.Uint64().Draw(t, "seed")
		for _, invent := range []func(uint64) trial{invent, inventFaultyBackup} {
			if parsed, err := parseTrial(invent(seed).String()); err != nil || !reflect.DeepEqual(parsed, invent(seed)) {
				t.Fatalf("got another trial (%v):\n%v", err, parsed)
			}
		}
	})
}

// A long trial would add a minute to `make test`.
func TestShortFormHasNoLongTrial(t *testing.T) {
	const firstSeed = 1
	if lastSeed := firstSeed + (labsAtOnce-1)*len(services)/labsAtOnce; lastSeed >= longTrialInterval {
		t.Errorf("the short form has seeds up to %d", lastSeed)
	}
}

func TestMistakesInTextAreRefused(t *testing.T) {
	for _, line := range []string{"script jump", "script read x", "wire s9 lossy", "event flood s1 5", "service none", "colour red"} {
		if _, err := parseTrial("service mirror\nscript close\n" + line); err == nil {
			t.Errorf("%q is accepted", line)
		}
	}
}

func TestEachModeHasService(t *testing.T) {
	covered := []configs.Mode{configs.ModeFTP, configs.ModeMirrorFTP, configs.ModeSSH, configs.ModeMirrorSSH} // no script speaks these
	for _, s := range services {
		covered = append(covered, s.mode)
	}
	for mode, does := range configs.Modes {
		if !slices.Contains(covered, configs.Mode(mode)) {
			t.Errorf("no service has the mode %s", does.Name)
		}
	}
}

func TestClientWaitsOnlyForWhatIsOwed(t *testing.T) {
	for text, want := range map[string]string{
		"ask 5 9; send; read 4; read 99":             "connect; send 5; read 4; read 5; close",
		"ask 5 9; send 4; read; reset":               "connect; send 4; read; reset",
		"server-greets 3; ask 1 2; ask; send; read":  "connect; send 2; read 5; close",
		"server-closes; ask 5 9; send; await":        "connect; send 5; await",
		"server-closes; ask 5 9; send; ask 1; await": "connect; send 5; half-close",
		"server-refuses 2; ask 5; send; read; await": "connect; send 5; read; await",
		"server-refuses 2; ask 5; send 3; await":     "connect; send 3; half-close",
		"server-refuses 5; ask 5; send; await":       "connect; send 5; half-close",
		"server-refuses; ask 5 99999; send; await":   "connect; send 5; half-close",
	} {
		s, err := parseScript(text)
		labtest.Must(t, err)
		var got script
		for _, m := range newDialogue(s, inBytes).moves {
			got = append(got, m.step)
		}
		if got.String() != want {
			t.Errorf("%s: got %v, want %s", text, got, want)
		}
	}
}

func TestDisguiseBeginsBothStreams(t *testing.T) {
	got, err := io.ReadAll(io.MultiReader(newDialogue(script{{verb: "like-tls"}, {ask, 2, 3}}, inBytes).streams()))
	if err != nil || string(got) != "\x16\x03"+"\x16\x03\x01" {
		t.Errorf("got %q, %v", got, err)
	}
}

// flawless returns the record of a paused download in which the gateway has behaved like a cable.
func flawless(t *testing.T) (*record, *pair) {
	tr := mustParse(t, "service mirror\nscript ask 5 200000; send; pause 9000; read; half-close")
	seenWith := func(hosts ...string) view {
		goesOn := timing{span: span{9 * time.Second, 9 * time.Second}}
		v := view{bytes: 200000, end: byFIN, timings: []timing{{}, {}, {span: span{0, goesOn.from}}, goesOn, goesOn}}
		for _, host := range hosts {
			v.receipts = append(v.receipts, serverRead{Host: host, Bytes: 5}, serverRead{Host: host, Bytes: 5, End: byFIN})
		}
		return v
	}
	p := &pair{
		dialogue: newDialogue(tr.scripts[0], inBytes), direct: seenWith(directHost), gateway: seenWith("s1", "s2"),
		samples: []sample{{span{4 * time.Second, 4 * time.Second}, status.Connection{
			Protected: true, Primary: "s1", Legs: []status.Leg{{Server: "s1", Up: true}},
		}}},
		lines: []logLine{`msg="connection ended" end=client_closed stall=0s`},
	}
	return &record{trial: tr, pairs: []*pair{p}, isStrict: true}, p
}

func TestOracle(t *testing.T) {
	type change = func(*record, *pair)
	logs := func(line logLine) change { return func(r *record, _ *pair) { r.log = []logLine{line} } }
	endsWith := func(fields logLine) change {
		return func(_ *record, p *pair) { p.lines[0] = fields + " " + p.lines[0] }
	}
	strikes := func(name, victim string) change {
		return func(r *record, _ *pair) {
			r.event, r.struck = event{name: name, victim: victim}, span{6 * time.Second, 6 * time.Second}
		}
	}
	isReset := func(_ *record, p *pair) { p.gateway.end = byRST }
	isSlow := func(_ *record, p *pair) { p.gateway.timings[3].to += 4 * time.Second }
	hangs := func(_ *record, p *pair) { p.gateway.end = hanging }
	isUnverified := func(r *record, p *pair) {
		r.service, r.unverified = services[7], "only one server may have the last bytes of a connection that was reset"
		p.samples[0].Protected, p.samples[0].Unverified, p.samples[0].Unprotected = false, true, r.unverified
	}
	resets := func(_ *record, p *pair) { p.moves[4].verb, p.lines[0] = reset, "end=client_reset "+p.lines[0] }
	lacksAck := func(_ *record, p *pair) { p.gateway.hasUnacknowledged = true }
	connectsLater := func(r *record, _ *pair) { r.struck = span{-time.Millisecond, -time.Millisecond} }
	hasTwoVictims := func(_ *record, p *pair) {
		p.samples[0].Legs = append(p.samples[0].Legs, status.Leg{Server: "s2", Up: true})
		p.lines[0] += " sources=s1/a,s2/b"
	}
	isUnprotected := func(_ *record, p *pair) { p.samples[0].Protected = false }
	hasOneLeg := func(r *record, p *pair) { r.service, p.gateway.receipts = services[0], p.gateway.receipts[:2] }

	for name, row := range map[string]struct {
		want    kind
		changes []change
	}{
		"flawless":                     {},
		"direct client hangs":          {brokenControl, []change{func(_ *record, p *pair) { p.direct.end = hanging }}},
		"a byte is missing":            {clientDiffers, []change{func(_ *record, p *pair) { p.gateway.bytes-- }}},
		"RST for FIN":                  {clientDiffers, []change{isReset}},
		"RST for FIN at the backup":    {serverDiffers, []change{func(_ *record, p *pair) { p.gateway.receipts[3].End = byRST }}},
		"wrong byte at the backup":     {wrongBytes, []change{func(_ *record, p *pair) { p.gateway.receipts[3].End = wrongByte }}},
		"one server executes twice":    {repeatedWrite, []change{func(_ *record, p *pair) { p.gateway.receipts[2].Host = "s1" }}},
		"slow":                         {late, []change{isSlow}},
		"slow long after a kill":       {late, []change{isSlow, strikes(kill, "s1")}},
		"slow just after a cut":        {"", []change{isSlow, strikes(cut, "s1")}},
		"slow on a busy machine":       {"", []change{isSlow, func(r *record, _ *pair) { r.hiccup = 2 * time.Second }}},
		"slow with reordering":         {slowIfUneven, []change{isSlow, func(r *record, _ *pair) { r.wire = []impairment{{"s1", reordering}} }}},
		"diverged":                     {stateChanged, []change{logs(`msg="server state changed" service=ordinary server=s2 to=diverged`)}},
		"warning":                      {warned, []change{logs("level=WARN")}},
		"lost leg":                     {legDropped, []change{endsWith("lost=s2:lags")}},
		"reset without a refusal":      {legDropped, []change{endsWith("lost=s2:reset")}},
		"failover without a refusal":   {warned, []change{logs(`level=WARN msg="connections failed over" service=ordinary connections=1`)}},
		"unprotected":                  {unprotected, []change{isUnprotected}},
		"protected, but reset":         {brokenPromise, []change{isReset, strikes(kill, "s1")}},
		"only server is killed":        {"", []change{hasOneLeg, isUnprotected, isReset, strikes(kill, "s1")}},
		"other server is killed":       {clientDiffers, []change{hasOneLeg, isUnprotected, isReset, strikes(kill, "s2")}},
		"hang after a kill":            {hung, []change{hasOneLeg, isUnprotected, hangs, strikes(kill, "s1")}},
		"late error after a kill":      {late, []change{hasOneLeg, isUnprotected, isSlow, isReset, strikes(kill, "s1")}},
		"hang after a cut":             {"", []change{hasOneLeg, isUnprotected, hangs, strikes(cut, "s1")}},
		"hang beside a backup":         {hung, []change{isUnprotected, hangs, strikes(hang, "s1")}},
		"both servers are killed":      {"", []change{hasTwoVictims, isReset, strikes(kill, "s1+s2")}},
		"new client is refused":        {clientDiffers, []change{hasTwoVictims, isReset, strikes(kill, "s1+s2"), connectsLater}},
		"lost leg in a switchover":     {legDropped, []change{endsWith("lost=s2:lags"), strikes(switchover, "gateway")}},
		"last resort":                  {gateTimeout, []change{logs("end=gate_timeout"), strikes(cut, "s1")}},
		"unverified, all acknowledged": {unverified + unprotected, []change{isUnverified, resets}},
		"unverified with its cause":    {"", []change{isUnverified, resets, lacksAck}},
		"log blames the server":        {untrueEnd, []change{endsWith("end=server_reset")}},
		"stall counts the pause":       {untrueStall, []change{endsWith("stall=9s")}},
		"store keeps a page":           {leftOver, []change{func(r *record, _ *pair) { r.leftovers = errors.New("a page") }}},
	} {
		r, p := flawless(t)
		for _, apply := range row.changes {
			apply(r, p)
		}
		var got kind
		for _, f := range r.faults() {
			if r.excuseFor(f) == "" {
				got += f.kind
			}
		}
		if got != row.want {
			t.Errorf("%s: got %q, want %q", name, got, row.want)
		}
	}
}

func TestExcusesAreDocumented(t *testing.T) {
	var words []string
	for _, file := range filesWithLimits {
		page, err := os.ReadFile("../../" + file)
		labtest.Must(t, err)
		words = append(words, strings.Fields(string(page))...)
	}
	for _, e := range excuses {
		if !strings.Contains(strings.Join(words, " "), e.limit) {
			t.Errorf("no file of filesWithLimits says %q", e.limit)
		}
		if slices.ContainsFunc(e.kinds, kind.isWait) {
			t.Errorf("%q excuses a wait without a reason to wait", e.limit)
		}
	}
}

func TestShrinkKeepsOnlyTheCause(t *testing.T) {
	whole := mustParse(t, "service mirror\ntls\nwire s1 lossy\nwire s2 bbr\nneighbour choke\nevent kill s1 5\nscript close")
	whole.scripts = append(invent(1).scripts, script{{ask, 7, 7}, {verb: choke}, {verb: send}, {verb: reset}})
	for _, namesSuspects := range []bool{true, false} {
		attempt := func(tr trial) ([]script, bool) {
			isHarmless := func(s script) bool { return !tr.hasFlaw(lossy) || !s.has(choke) || !s.has(reset) }
			suspects := slices.DeleteFunc(slices.Clone(tr.scripts), isHarmless)
			if namesSuspects {
				return suspects, len(suspects) > 0
			}
			return nil, len(suspects) > 0
		}
		suspects, _ := attempt(whole)
		got := (&shrinker{whole, newRandomSource(0), attempt}).shrink(t.Context(), suspects)
		if want := "service mirror\nwire s1 lossy\nscript choke; reset"; got.String() != want {
			t.Errorf("got\n%v\nwant\n%s", got, want)
		}
	}
}
