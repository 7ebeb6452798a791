package datapath

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unsafe"

	"sttcp/proxy/dataplane/datapath/ctypes"
	"sttcp/proxy/types/conn"
	"sttcp/takeover/replica"
)

// A record (package replica) carries integers of struct entry by name, so two builds need not have the same layout. The reader skips fields
// that it does not know and leaves 0 in those that the sender does not have. testdata/fields.txt lists the names.

// replicatedFields lists the fields of struct entry that a standby needs to recover a connection: the addresses, and what
// copy_replicated in record.h reads. The name of a struct or an array includes everything in it. See also externalNames.
var replicatedFields = strings.Fields(`end.to termination caller opened_at last_seq last_ts proxy is_ftp_data transfer
	conn.phase conn.recorded_phase conn.primary conn.options conn.ts_shift conn.client.snd_nxt conn.sent.tsval
	conn.client.iss conn.client.base conn.client.mss conn.client.max_window conn.client.wscale conn.client.closed conn.client.fin
	conn.sent.iss conn.sent.base conn.sent.end conn.sent.ack conn.sent.wscale conn.sent.closed conn.sent.fin
	conn.proof.state conn.gate.status conn.proof.has_floor conn.proof.floor conn.proof.uncompared
	conn.proof.same conn.proof.is_doubted
	conn.leg.state conn.leg.close conn.leg.fin conn.leg.from_server conn.leg.to_server conn.leg.ts_offset
	conn.leg.acked conn.leg.window conn.leg.wscale conn.leg.mss conn.leg.options`)

// exactFields lists the fields that a handover transfers, with which the successor continues a connection without recovery.
var exactFields = slices.Concat(replicatedFields,
	strings.Fields("conn seen_at to_client from_client stall closed reported reported_at"))

// allOptions has the bit of each TCP option. A gateway cannot continue a connection that uses an option unknown to it.
const allOptions = uint64(conn.OptTs | conn.OptSackOk | conn.OptWscale | conn.OptMss)

// highestValues has the largest valid value of each replicated field whose range is smaller than its type. Enums are checked
// by name instead.
var highestValues = map[string]uint64{
	"conn.primary": 1, "proxy": 2, "conn.options": allOptions, "conn.leg.options": allOptions,
	"conn.client.closed": 1, "conn.sent.closed": 1,
	"conn.proof.has_floor": 1, "conn.proof.uncompared": 1,
	"conn.proof.is_doubted": 1,
}

// isTime reports, by its name, whether a C field holds a time of the data plane's clock. TestTimesAreNamed enforces this
// naming rule.
func isTime(name string) bool {
	return strings.HasSuffix(name, "_at") || strings.HasSuffix(name, "since") || strings.HasSuffix(name, "until")
}

// entryField is an integer in struct entry.
type entryField struct {
	ctypes.Field
	isTime bool // it is sent as an age, because each host has its own clock
}

// flipTime turns a time into an age, or an age into a time. Other values are returned unchanged. now is the time of the data plane's clock,
// in ms.
func (f *entryField) flipTime(value uint64, now int64) uint64 {
	if f.isTime {
		return uint64(now - int64(value))
	}
	return value
}

// bytesOf returns the memory of an entry.
func bytesOf(e *tableEntry) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(e)), unsafe.Sizeof(*e))
}

// recordCodec converts between entries and records with some of their fields.
type recordCodec struct {
	fields []entryField
	byName map[string]*entryField
}

// newRecordCodec returns the codec for some parts of a build's struct entry.
func newRecordCodec(l layout, paths []string) *recordCodec {
	c := &recordCodec{byName: map[string]*entryField{}}
	for _, integer := range l.Maps[planeMapEntries].Value.Flatten() {
		if slices.ContainsFunc(paths, integer.IsIn) {
			f := entryField{integer, isTime(integer.Part)}
			f.Highest = cmp.Or(highestValues[f.Part], f.Highest)
			c.fields = append(c.fields, f)
			c.byName[f.Name] = &f
		}
	}
	return c
}

// layout describes the codec's records for other gateways.
func (c *recordCodec) layout() *replica.Layout {
	layout := &replica.Layout{}
	for _, f := range c.fields {
		constants := map[uint64]string{}
		for name, value := range f.Enum {
			constants[value] = name
		}
		layout.Fields = append(layout.Fields, &replica.Field{Name: f.Name, Constants: constants})
	}
	return layout
}

// encode returns the record of a connection. now is the time of the data plane's clock, in ms.
func (c *recordCodec) encode(slot uint32, e *tableEntry, now int64) *replica.Record {
	values := make([]uint64, len(c.fields))
	for i := range c.fields {
		f := &c.fields[i]
		values[i] = f.flipTime(f.Get(bytesOf(e)), now)
	}
	return &replica.Record{Slot: slot, Values: values}
}

// find returns the named field, or nil. It first tries the sender's index, because both gateways usually run the same build.
func (c *recordCodec) find(name string, index int) *entryField {
	if index < len(c.fields) && c.fields[index].Name == name {
		return &c.fields[index]
	}
	return c.byName[name]
}

// decode is the reverse of encode, for the records of a batch that a replica.Reader returned. It calls visit with each entry, which is
// valid until visit returns, and stops at the first error. Fields that the sender does not have are derived, or 0.
func (c *recordCodec) decode(batch *replica.Batch, now int64, visit func(slot uint32, e *tableEntry) error) error {
	sent := batch.Layout.GetFields()
	own := make([]*entryField, len(sent)) // nil if this build does not have the field
	for i, f := range sent {
		own[i] = c.find(f.Name, i)
	}
	var e tableEntry
	for _, record := range batch.Records {
		e = tableEntry{}
		for i, f := range own {
			if f == nil {
				continue
			}
			value, err := f.Translate(record.Values[i], sent[i].Constants)
			if err != nil {
				return fmt.Errorf("slot %d: %w", record.Slot, err)
			}
			f.Set(bytesOf(&e), f.flipTime(value, now))
		}
		if err := visit(record.Slot, &e); err != nil {
			return fmt.Errorf("slot %d: %w", record.Slot, err)
		}
	}
	return nil
}

// batchSize is the length in bytes at which a batch is sent.
const batchSize = 64 << 10

// recordBatch is an encoded replica.Batch that is being filled.
type recordBatch []byte

func (b *recordBatch) add(more *replica.Batch) { *b = replica.Append(*b, more) }

func (b *recordBatch) addRecord(record *replica.Record) {
	b.add(&replica.Batch{Records: []*replica.Record{record}})
}

// flush passes the batch to yield, unless it is empty, and starts a new one.
func (b *recordBatch) flush(yield func([]byte) bool) bool {
	full := *b
	*b = nil
	return len(full) == 0 || yield(full)
}
