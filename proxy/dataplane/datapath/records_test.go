package datapath

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cilium/ebpf/btf"
	"unsafe"

	"google.golang.org/protobuf/proto"

	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/dataplane/datapath/ctypes"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

var ownLayout = sync.OnceValue(func() layout {
	spec, err := loadPlane()
	if err != nil {
		panic(err)
	}
	return layoutOf(spec)
})

// receive decodes the batches of one stream, and passes them to apply. It returns the first error.
func receive(batches iter.Seq[[]byte], apply func(*replica.Batch) error) error {
	return receiveOn(new(replica.Reader), batches, apply)
}

// receiveOn is receive for further batches of a stream.
func receiveOn(stream *replica.Reader, batches iter.Seq[[]byte], apply func(*replica.Batch) error) error {
	for encoded := range batches {
		batch, err := stream.Decode(encoded)
		if err == nil {
			err = apply(batch)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// decodeOne returns the entry of one record.
func decodeOne(c *recordCodec, layout *replica.Layout, record *replica.Record, now int64) (decoded tableEntry, err error) {
	err = c.decode(&replica.Batch{Layout: layout, Records: []*replica.Record{record}}, now, func(_ uint32, e *tableEntry) error {
		decoded = *e
		return nil
	})
	return decoded, err
}

// Other builds know fields and constants by these names. If one is renamed, its value arrives as 0 in a rolling upgrade.
func TestNamesOfFieldsStay(t *testing.T) {
	const golden = "testdata/fields.txt"
	lines := []string{fmt.Sprintf("options: OPT_TS=%d OPT_SACK_OK=%d OPT_WSCALE=%d OPT_MSS=%d",
		conn.OptTs, conn.OptSackOk, conn.OptWscale, conn.OptMss)}
	for _, f := range newRecordCodec(ownLayout(), exactFields).fields {
		receiver := "successor:"
		if slices.ContainsFunc(replicatedFields, f.IsIn) {
			receiver = "standby:"
		}
		lines = append(lines, strings.Join(append([]string{receiver, f.Part}, slices.Sorted(maps.Keys(f.Enum))...), " "))
	}
	slices.Sort(lines)
	lines = slices.Compact(lines)
	content, err := os.ReadFile(golden)
	if err != nil {
		t.Fatal(err)
	}
	listed := strings.Split(strings.TrimSpace(string(content)), "\n")
	for _, line := range listed {
		if !slices.Contains(lines, line) {
			t.Errorf("this build lacks %q. Add a renamed field to externalNames, or increase replica.Version (standby) or connVersion (successor)", line)
		}
	}
	for _, line := range lines {
		if !slices.Contains(listed, line) {
			t.Errorf("add to %s:\n%s", golden, line)
		}
	}
}

// A misspelt name would select or limit nothing.
func TestListedFieldsExist(t *testing.T) {
	fields := newRecordCodec(ownLayout(), exactFields).fields
	for _, path := range slices.Concat(exactFields, slices.Collect(maps.Keys(highestValues))) {
		if !slices.ContainsFunc(fields, func(f entryField) bool { return f.IsIn(path) }) {
			t.Errorf("struct entry has no %s", path)
		}
	}
}

// A standby's record must contain every field that copy_replicated() in record.h copies.
func TestRecordIsComplete(t *testing.T) {
	source, err := os.ReadFile("../bpf/core/record.h")
	if err != nil {
		t.Fatal(err)
	}
	_, body, _ := strings.Cut(string(source), "INLINE void copy_replicated(")
	body, _, _ = strings.Cut(body, "\n}")
	read := regexp.MustCompile(`\b(from|leg)->([\w.]+)`).FindAllStringSubmatch(body, -1)
	if len(read) < 20 {
		t.Fatalf("copy_replicated() reads %d fields: is it still there?", len(read))
	}
	fields := newRecordCodec(ownLayout(), replicatedFields).fields
	for _, r := range read {
		path := map[string]string{"from": "conn.", "leg": "conn.leg."}[r[1]] + r[2]
		if owner, name, found := strings.Cut(r[2], "."); found {
			path = strings.TrimSuffix(path, name) + cmp.Or(externalNames[owner+"."+name], name)
		}
		if !slices.ContainsFunc(fields, func(f entryField) bool { return f.IsIn(path) }) {
			t.Errorf("replicatedFields lacks %s", path)
		}
	}
}

// The record of a handover must contain every field of struct conn.
func TestHandoverIsComplete(t *testing.T) {
	var sent tableEntry
	conn := unsafe.Slice((*byte)(unsafe.Pointer(&sent.Conn)), unsafe.Sizeof(sent.Conn))
	for i := range conn {
		conn[i] = 1 // a valid value of each enum and flag
	}
	c := newRecordCodec(ownLayout(), exactFields)
	got, err := decodeOne(c, c.layout(), c.encode(0, &sent, 0), 0)
	if err != nil {
		t.Fatal(err)
	}
	var check func(name string, v reflect.Value)
	check = func(name string, v reflect.Value) {
		switch v.Kind() {
		case reflect.Struct:
			for i := range v.NumField() {
				if field := v.Type().Field(i).Name; field != "_" {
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

// A record that becomes an entry and a record again must be the same. Its numbers are random, so an overlap shows.
func TestRecordRoundTrip(t *testing.T) {
	c, want := newRecordCodec(ownLayout(), exactFields), &replica.Record{Slot: 7}
	random := rand.New(rand.NewPCG(1, 2))
	for _, f := range c.fields {
		value := min(random.Uint64()>>(64-8*f.Size), f.Highest)
		if f.Enum != nil {
			value = slices.Max(slices.Collect(maps.Values(f.Enum)))
		}
		want.Values = append(want.Values, value)
	}
	e, err := decodeOne(c, c.layout(), want, 5)
	if got := c.encode(want.Slot, &e, 5); err != nil || !proto.Equal(got, want) {
		t.Errorf("got  %v, %v\nwant %v", got, err, want)
	}
}

// A field of struct conn that holds a time must have the name of one. Otherwise a handover would carry a time of the
// other host's clock.
func TestTimesAreNamed(t *testing.T) {
	source, err := os.ReadFile("../bpf/core/conn.h")
	if err != nil {
		t.Fatal(err)
	}
	fields := regexp.MustCompile(`(?m)^\t__[us](?:32|64) (\w+);\s*/\*(.*)`).FindAllStringSubmatch(string(source), -1)
	if len(fields) < 30 {
		t.Fatalf("conn.h has %d fields with a comment: are they still there?", len(fields))
	}
	for _, field := range fields {
		if name, comment := field[1], field[2]; isTime(name) != slices.Contains(strings.Fields(comment), "time") {
			t.Errorf(`%s: a time, and only a time, ends in "_at", "since" or "until" and has the word "time" in its comment`, name)
		}
	}
}

// A time of 32 bits would seem to lie in the future after 25 days. This covers all structs of the data plane.
func TestTimesHave64Bits(t *testing.T) {
	spec, err := loadPlane()
	labtest.Must(t, err)
	times := 0
	for each, err := range spec.Types.All() {
		labtest.Must(t, err)
		owner, isStruct := each.(*btf.Struct)
		if !isStruct {
			continue
		}
		for _, field := range (ctypes.Types{Spec: spec.Types}).Shape(owner).Flatten() {
			if !isTime(field.Part) && field.Part != "now" {
				continue
			}
			times++
			if field.Size != 8 {
				t.Fatalf("%s.%s has %d bits, but a time needs 64", owner.Name, field.Name, 8*field.Size)
			}
		}
	}
	if times == 0 {
		t.Error("the data plane has no field that is named like a time")
	}
}

// A record's connection may be older than the machine that reads the record.
func TestRecordOlderThanBoot(t *testing.T) {
	const age, uptime = 500 * 24 * time.Hour, time.Minute
	var sent tableEntry
	sent.OpenedAt = 7
	c := newRecordCodec(ownLayout(), replicatedFields)
	record := c.encode(0, &sent, sent.OpenedAt+age.Milliseconds())
	got, err := decodeOne(c, c.layout(), record, uptime.Milliseconds())
	if gotAge := conn.Elapsed(uptime.Milliseconds(), got.OpenedAt); err != nil || gotAge != age {
		t.Errorf("the connection is %v old (%v), want %v", gotAge, err, age)
	}
}

// The reader matches fields and constants by name, skips a field that it lacks, and keeps ages.
func TestRecordOfOtherBuild(t *testing.T) {
	layout := &replica.Layout{Fields: []*replica.Field{
		{Name: "conn.unknown"}, {Name: "conn.leg[1].probes"}, {Name: "conn.leg[1].data_at"},
		{Name: "conn.leg[1].lag", Constants: map[uint64]string{40: "LAG_BEHIND"}},
	}}
	e, err := decodeOne(newRecordCodec(ownLayout(), exactFields), layout, &replica.Record{Values: []uint64{9, 3, 200, 40}}, 1000)
	if leg := e.Conn.Leg[1]; err != nil || leg.Probes != 3 || leg.DataAt != 800 || leg.Lag != conn.LagBehind {
		t.Errorf("%+v, %v", leg, err)
	}
}

// A standby refuses what its table cannot represent, and then writes nothing of the batch. A successor refuses it too.
func TestInvalidRecords(t *testing.T) {
	for _, c := range []struct {
		field string
		value uint64
		want  string
	}{
		{"conn.primary", 2, "at most 1"},
		{"conn.sent.closed", 2, "at most 1"},
		{"proxy", 3, "at most 2"},
		{"conn.options", 16, "at most 15"},
		{"conn.leg[1].options", 16, "at most 15"},
		{"conn.client.wscale", 256, "at most 255"},
		{"end[2].to.dport", 1 << 16, "at most 65535"},
		{"conn.phase", 99, "unknown value 99"},
		{"conn.leg[0].state", 99, "unknown value 99"},
		{"conn.leg[1].close", 99, "unknown value 99"},
		{"conn.proof.state", 99, "unknown value 99"},
		{"termination", uint64(conn.TerminationDirect), "can continue"},
	} {
		random := labtest.Rand(t)
		active, other := tableOf(random, 2), tableOf(random, 2)
		other.table.globals.Standby[0] = 1
		damaged := func(apply func(*replica.Batch) error) func(*replica.Batch) error {
			return func(batch *replica.Batch) error {
				i := slices.IndexFunc(batch.Layout.Fields, func(f *replica.Field) bool { return f.Name == c.field })
				batch.Records[1].Values[i] = c.value
				return apply(batch)
			}
		}
		before := slices.Clone(other.table.entries)
		asStandby := receive(active.Replication.Snapshot, damaged(other.Replication.Apply))
		if !slices.Equal(other.table.entries, before) {
			t.Errorf("%s: the standby has written a part of the batch", c.field)
		}
		asSuccessor := receive(slices.Values(handOver(active, 0)), damaged(other.Replication.ApplyHandover))
		for _, err := range []error{asStandby, asSuccessor} {
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s = %d: got %v, want %q", c.field, c.value, err, c.want)
			}
		}
	}
}

// handOver returns the batches of a handover of service 0.
func handOver(d *Datapath, until uint64) [][]byte {
	return slices.Collect(func(yield func([]byte) bool) { d.Replication.HandOver([]conn.ServiceShard{0}, until, yield) })
}

// No server can tell a successor where the responses of a detached connection end.
func TestRecordOfDetached(t *testing.T) {
	const responseEnd = 500
	active, standby := tableOf(labtest.Rand(t), 1), tableOf(labtest.Rand(t), 1)
	standby.table.globals.Standby[0], standby.table.entries[0].TakeoverEpoch = 1, otherEpoch
	c := &active.table.entries[0].Conn
	c.Phase, c.Sent.End, c.Leg[0].State = conn.PhaseDetached, responseEnd, conn.LegDropped
	labtest.Must(t, receive(active.Replication.Snapshot, standby.Replication.Apply))
	if e := &standby.table.entries[0]; e.Conn.Phase != conn.PhaseDetached || e.HasLeg(0) || e.Conn.Sent.End != responseEnd {
		t.Errorf("the standby has %+v", e.Conn)
	}
}
