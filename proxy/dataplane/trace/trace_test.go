package trace

import (
	"bytes"
	"io"
	"reflect"
	"strings"
	"testing"
	"time"

	"sttcp/proxy/types/conn"
)

func TestRingCountsGaps(t *testing.T) {
	r := &Ring{control: &conn.RawTracer{Last: 10}, records: make([]conn.RawTraceRecord, 4)}
	for number := range uint64(10) { // record 10 is incomplete
		r.records[number%4].Number = number
	}
	if got := r.Read(); len(got) != 4 || got[0].Missed != 6 || got[1].Number != 7 {
		t.Fatalf("got %d records, want a gap of 6 and records 7 to 9", len(got))
	}
	r.records[10%4].Number = 10
	if got := r.Read(); len(got) != 1 || got[0].Number != 10 {
		t.Fatalf("got %d records, want record 10", len(got))
	}
}

// eachWideField calls do for each field of 64 bits. In the core, only digests are so wide.
func eachWideField(v reflect.Value, path string, do func(reflect.Value, string)) {
	switch v.Kind() {
	case reflect.Uint64:
		do(v, path)
	case reflect.Array:
		for i := range v.Len() {
			eachWideField(v.Index(i), path, do)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			eachWideField(v.Field(i), path+"."+v.Type().Field(i).Name, do)
		}
	}
}

func TestNoDigestLeavesTheRing(t *testing.T) {
	r := &Ring{control: &conn.RawTracer{Last: 1}, records: []conn.RawTraceRecord{{From: conn.Client + 1}}}
	eachWideField(reflect.ValueOf(&r.records[0]).Elem(), "", func(v reflect.Value, _ string) { v.SetUint(1) })
	eachWideField(reflect.ValueOf(r.Read()[0].RawTraceRecord), "", func(v reflect.Value, path string) {
		if !v.IsZero() && path != ".Number" && path != ".Time" {
			t.Errorf("the record contains %s", path)
		}
	})
}

func TestWaitsEndAtGaps(t *testing.T) {
	step := func(second int64, state conn.LegState) *Record {
		r := &Record{At: time.Unix(second, 0)}
		r.After.Leg[0].State = state
		return r
	}
	var out bytes.Buffer
	timeline := NewTimeline(&out, Names{Servers: map[uint16]string{0: "s1"}}, false)
	for _, r := range []*Record{
		step(0, conn.LegSynSent), step(2, conn.LegEstablished), step(3, conn.LegSynSent), {Missed: 5}, step(9, conn.LegEstablished),
	} {
		timeline.Add(r)
	}
	timeline.Finish()
	for _, want := range []string{"#1 waited 2s for s1 to accept", "in total: waited 2s", "gap: 5 records", "records: 4, missed: 5"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the timeline lacks %q:\n%s", want, &out)
		}
	}
}

func TestTimelineIsBounded(t *testing.T) {
	timeline := NewTimeline(io.Discard, Names{}, false)
	var r Record
	for r.RealClient.Sport = range uint16(maxHistories + 10) {
		timeline.Add(&r)
	}
	if len(timeline.histories) != maxHistories {
		t.Errorf("the timeline remembers %d connections, want %d", len(timeline.histories), maxHistories)
	}
}
