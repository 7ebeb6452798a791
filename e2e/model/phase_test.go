//go:build cgo

package model

import (
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestPhases is TestPlane for phase schedules. Together with a few packet tests, they must reach each cell, each transition, each flag and
// enum value of struct conn, and each flag of struct policy.
func TestPhases(t *testing.T) {
	seen := newCoverage()
	phased.cover(t, 4*len(cells), 20*len(cells), seen)
	if !judgesSample() || os.Getenv("STTCP_TRACE") == "1" {
		return
	}
	for name, run := range rarePacketTests {
		t.Run(name, func(t *testing.T) { run(t, seen) })
	}
	for _, c := range cells {
		if !seen.struck[c] {
			t.Errorf("never struck: %v", c)
		}
	}
	for _, each := range transitions {
		if !seen.made.has(each) {
			t.Errorf("never made: %v -> %v", each.from, each.to)
		}
	}
	states := seen.states(readCore(t))
	for name, isReached := range states {
		if !isReached && unreachable[name] == "" {
			t.Errorf("never set: %s", name)
		}
	}
	for name := range unreachable {
		if isReached, exists := states[name]; isReached || !exists {
			t.Errorf("%s is listed as unreachable, but it is reached or does not exist", name)
		}
	}
	t.Logf("%d cells, %d transitions, %d flags and values", len(cells), len(transitions), len(states))
}

// unreachable has the flags and values that the model cannot reach, each with the reason.
var unreachable = map[string]string{
	"sent.had_overlap":                       "the daemon sets it when two gateways were active at once",
	"gate.is_open_elsewhere":                 "the daemon sets it at a handover",
	"policy.suspect":                         "tc derives it from the daemon's suspicion that a server has restarted",
	"policy.awaits_promotion":                "the daemon sets it while a replica is promoted, and the model has no replicas",
	"conn.phase = PHASE_NEW":                 "a connection's first step leaves this phase",
	"conn.recorded_phase = PHASE_OPENING":    "an opening connection has no record",
	"conn.recorded_phase = PHASE_FINISHED":   "it is recorded as closed",
	"conn.recorded_phase = PHASE_HOLDING":    "it is recorded as serving",
	"conn.recorded_phase = PHASE_PARKED":     "it is recorded as serving",
	"conn.recorded_phase = PHASE_RECOVERING": "a recovering connection passes its own record on",
}

// coverage records what schedules and packet tests have reached.
type coverage struct {
	struck       map[cell]bool
	made         transitionSet
	conn, policy []*byteField
}

// byteField is a field of one byte in a C struct: a flag, an enum or a small number.
type byteField struct {
	owner, name string // as in C: "leg" and "state"
	offset      uintptr
	hasHad      [256]bool
}

func newCoverage() *coverage {
	return &coverage{
		struck: map[cell]bool{},
		conn:   byteFields(reflect.TypeFor[coreConn](), "", "", 0),
		policy: byteFields(reflect.TypeFor[policy](), "", "", 0),
	}
}

// byteFields returns the fields of one byte within a value of this type, at any depth.
func byteFields(t reflect.Type, owner, name string, offset uintptr) (fields []*byteField) {
	if name == "padding" || name == "_" {
		return nil
	}
	switch t.Kind() {
	case reflect.Uint8, reflect.Bool:
		return []*byteField{{owner: owner, name: name, offset: offset}}
	case reflect.Array:
		for i := range uintptr(t.Len()) {
			fields = append(fields, byteFields(t.Elem(), owner, name, offset+i*t.Elem().Size())...)
		}
	case reflect.Struct:
		for _, f := range reflect.VisibleFields(t) {
			fields = append(fields, byteFields(f.Type, strings.TrimPrefix(t.Name(), "_Ctype_struct_"), f.Name, offset+f.Offset)...)
		}
	}
	return fields
}

// play plays a schedule, and records what it reaches unless the coverage is nil.
func (seen *coverage) play(s schedule) result {
	if seen == nil {
		return play(s, nil)
	}
	w := newWorld(s, viaPlane)
	w.watch = func(p *plane) { seen.recordStep(&p.conn, &p.step) }
	r := w.play()
	seen.made.add(w.made)
	if w.facts.hasStruck {
		seen.struck[s.steeredFault.cell] = true
	}
	return r
}

func (seen *coverage) recordStep(c *coreConn, s *step) {
	for _, f := range seen.conn {
		f.hasHad[bytesOf(c)[f.offset]] = true
	}
	for _, f := range seen.policy {
		f.hasHad[bytesOf(&s.policy)[f.offset]] = true
	}
}

// states reports for each flag whether it was ever set, and for each value of an enum whether its field ever had that value.
// A field is an enum if its comment names one. The elements of an array, such as the two legs, count together.
func (seen *coverage) states(core map[string]string) map[string]bool {
	source, states := core["conn.h"]+core["step.h"], map[string]bool{}
	note := func(name string, isReached bool) { states[name] = states[name] || isReached }
	for _, f := range slices.Concat(seen.conn, seen.policy) {
		name := f.owner + "." + f.name
		enum := regexp.MustCompile(` ` + f.name + `(?:\[\w+\])?;.*\benum (\w+)`).FindStringSubmatch(bodyOf(source, "struct "+f.owner))
		if enum == nil {
			note(name, slices.Contains(f.hasHad[1:], true))
			continue
		}
		for value, constant := range constantsOf(source, enum[1]) {
			note(name+" = "+constant, f.hasHad[value])
		}
	}
	return states
}

// bodyOf returns the text between the braces of a C type, such as "struct leg".
func bodyOf(source, name string) string {
	_, body, _ := strings.Cut(source, "\n"+name+" {")
	body, _, _ = strings.Cut(body, "};")
	return body
}

// constantsOf returns the constants of a C enum that counts from 0.
func constantsOf(source, enum string) []string {
	body := regexp.MustCompile(`(?s)/\*.*?\*/`).ReplaceAllString(bodyOf(source, "enum "+enum), "")
	if body == "" || strings.Contains(body, "=") {
		panic("enum " + enum + " is missing, or has explicit values")
	}
	return regexp.MustCompile(`\w+`).FindAllString(body, -1)
}
