//go:build cgo

package model

import (
	"fmt"
	"reflect"
	"strings"

	"sttcp/proxy/dataplane/trace"
	"sttcp/proxy/types/conn"
)

// replayTrace runs each step of a saved trace through the core, from the state that was recorded with it. It returns an
// error for the first step whose segments, effects or new state differ from the record.
func replayTrace(saved *trace.Reader, logf func(string, ...any)) (steps int, err error) {
	describe := func(r *trace.Record) string { return strings.Join(saved.Names.Describe(r), "\n") }
	err = saved.Each(func(r *trace.Record) error {
		if r.Missed > 0 {
			logf("gap of %d records", r.Missed)
		}
		if !r.IsStep() {
			return nil
		}
		steps++
		client, _ := r.RealClient.AddrPorts()
		logf("step %d, %s, client %v\n%s", steps, r.At.Format("15:04:05.000"), client, describe(r))
		if isReproducible(r) {
			return nil
		}
		got := replayStep(r)
		fields := differingFields("", reflect.ValueOf(r.RawTraceRecord), reflect.ValueOf(got.RawTraceRecord))
		return fmt.Errorf("step %d differs\nrecorded %s\nreplayed %s\n%s", steps, describe(r), describe(got), strings.Join(fields, "\n"))
	})
	return steps, err
}

// isReproducible reports whether the core can repeat a recorded step. A trace has no digests, but the core only asks
// whether digests are equal. With all digests 0, each comparison succeeds. If the servers' bytes have differed in this step,
// one or two digests must be changed to make the same comparisons fail.
func isReproducible(r *trace.Record) bool {
	if *replayStep(r) == *r {
		return true
	}
	for i := range trace.Digests(&r.Before, &r.Step) {
		for j := range i + 1 {
			guess := *r
			digests := trace.Digests(&guess.Before, &guess.Step)
			*digests[i] = 1
			*digests[j] = 1
			if *replayStep(&guess) == *r {
				return true
			}
		}
	}
	return false
}

// replayStep returns the record that the core makes of a record's input.
func replayStep(r *trace.Record) *trace.Record {
	got, s := *r, &r.Step
	c := r.Before
	input := conn.RawStep{Command: s.Command, In: r.In, Policy: s.Policy, Choice: s.Choice, Now: s.Now, From: s.From, Origin: s.Origin}
	runRecordedStep(&c, &input, s)
	got.After = c
	got.Step = input
	got.Redact()
	return &got
}

// differingFields returns a line for each number that differs between two values of one type.
func differingFields(path string, recorded, replayed reflect.Value) (lines []string) {
	switch recorded.Kind() {
	case reflect.Struct:
		for i := range recorded.NumField() {
			if field := recorded.Type().Field(i); field.IsExported() {
				lines = append(lines, differingFields(path+"."+field.Name, recorded.Field(i), replayed.Field(i))...)
			}
		}
	case reflect.Array:
		for i := range recorded.Len() {
			lines = append(lines, differingFields(fmt.Sprintf("%s[%d]", path, i), recorded.Index(i), replayed.Index(i))...)
		}
	default:
		if !recorded.Equal(replayed) {
			lines = append(lines, fmt.Sprintf("%s: recorded %v, replayed %v", path, recorded, replayed))
		}
	}
	return lines
}
