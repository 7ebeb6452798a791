package datapath

import (
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sttcp/takeover/replica"
)

func ownExactFields(t testing.TB) []exactField {
	t.Helper()
	spec, err := loadPlane()
	if err != nil {
		t.Fatal(err)
	}
	return exactFieldsOf(layoutOf(spec))
}

// A field of struct conn that holds a time must have the name of one. Otherwise a handover would carry a time of the
// other host's clock.
func TestTimesAreNamed(t *testing.T) {
	source, err := os.ReadFile("../bpf/core/conn.h")
	if err != nil {
		t.Fatal(err)
	}
	fields := regexp.MustCompile(`(?m)^\t__u(?:32|64) (\w+);\s*/\*(.*)`).FindAllStringSubmatch(string(source), -1)
	if len(fields) < 30 {
		t.Fatalf("conn.h has %d fields with a comment: are they still there?", len(fields))
	}
	for _, field := range fields {
		if name, comment := field[1], field[2]; isTime(name) != slices.Contains(strings.Fields(comment), "time") {
			t.Errorf(`%s: a time, and only a time, ends in "_at" or "since" and has the word "time" in its comment`, name)
		}
	}
}

// The receiver of a handover matches fields and constants by name, keeps ages, and refuses what it cannot represent.
func TestHandoverFromOtherBuild(t *testing.T) {
	d := &Datapath{exactFields: ownExactFields(t)}
	reader := d.newExactReader(&replica.ExactLayout{Fields: []*replica.ExactField{
		{Name: "conn.unknown"}, {Name: "conn.leg[1].probes"}, {Name: "conn.leg[1].data_at"},
		{Name: "conn.leg[1].lag", Constants: map[uint64]string{40: "LAG_BEHIND", 41: "LAG_UNKNOWN"}},
	}})
	record := &replica.ExactRecord{Connection: recordOf(0, &tableOf(1).entries[0], 0), Values: []uint64{9, 3, 200, 40}}
	e, err := reader.entryOf(record, 1000)
	if leg := e.Conn.Leg[1]; err != nil || leg.Probes != 3 || leg.DataAt != 800 || planeLegLag(leg.Lag) != planeLegLagLAG_BEHIND {
		t.Errorf("%+v, %v", leg, err)
	}
	for want, values := range map[string][]uint64{"does not fit": {9, 256, 200, 40}, "LAG_UNKNOWN": {9, 3, 200, 41}} {
		record.Values = values
		if _, err := reader.entryOf(record, 1000); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// The record of a handover must contain every field of struct conn.
func TestHandoverIsComplete(t *testing.T) {
	d, sent := &Datapath{exactFields: ownExactFields(t)}, entryOfOnes()
	sent.Conn.State = connOpen
	got, err := d.newExactReader(d.exactLayout()).entryOf(d.exactRecordOf(0, &sent, 0), 0)
	if err != nil {
		t.Fatal(err)
	}
	var check func(name string, v reflect.Value)
	check = func(name string, v reflect.Value) {
		switch v.Kind() {
		case reflect.Struct:
			for i := range v.NumField() {
				if field := v.Type().Field(i).Name; field != "_" && field != "Padding" {
					check(name+"."+field, v.Field(i))
				}
			}
		case reflect.Array:
			check(name, v.Index(v.Len()-1))
		default:
			if v.IsZero() {
				t.Errorf("the exact state lacks %s", name)
			}
		}
	}
	check("Conn", reflect.ValueOf(got.Conn))
}
