package conn

import "time"

const tcpFIN, tcpURG = 0x01, 0x20 // RFC 9293, 3.1

// Tap is a copy of stream data that the data plane sends to the daemon, which tracks the connection's session with it (struct
// tap in proxy/dataplane/bpf/core/tap.h). Arrays are indexed by session.Direction.
type Tap struct {
	ID
	Service uint16
	Kind    TapKind
	Server  uint16        // ID of the primary's server
	Time    time.Duration // time of the step, on the kernel's monotonic clock
	Segment
	Skipped      uint32    // number of bytes after Data that the data plane did not copy
	Digest       Digest    // before the step; only if the service resumes
	Urgent       bool      // the segment has an urgent pointer
	HasChanged   bool      // the connection's hold or join has changed
	IsDigestVoid bool      // see StreamState
	WasIdle      bool      // before the step, an HTTP connection was between two requests at Acked
	HasAcked     bool      // a receiver has acknowledged data, even if Acked equals First again after 4 GiB
	Attempt      uint8     // number of the last join
	First        [2]uint32 // number of each stream's first byte
	Acked        [2]uint32 // each stream's receiver has it up to here

	SlowBackup OptionalServer // the backup, if it kept a response waiting for a long time
}

// Tap decodes an event of the kind EventTap from the parts that follow it. The result refers to payload.
func (event *RawEvent) Tap(t *RawTap, payload []byte) Tap {
	return Tap{
		ID:           event.ID(),
		Service:      event.Service,
		Kind:         t.Kind,
		Server:       t.Server,
		SlowBackup:   OptionalServer(t.SlowBackup),
		Time:         time.Duration(t.Time),
		Seq:          t.Seq + event.Offset,
		Data:         event.Payload(payload),
		FIN:          t.Flags&tcpFIN != 0,
		Skipped:      t.Skipped,
		Digest:       Digest{At: t.DigestEnd, Sum: t.Digest},
		Urgent:       t.Flags&tcpURG != 0,
		HasChanged:   t.HasChanged != 0,
		IsDigestVoid: t.IsDigestVoid != 0,
		WasIdle:      t.WasIdle != 0,
		HasAcked:     t.HasAcked != 0,
		Attempt:      t.Attempt,
		First:        [2]uint32{t.FirstRequest, t.FirstResponse},
		Acked:        [2]uint32{t.RequestsAcked, t.ResponsesAcked},
	}
}
