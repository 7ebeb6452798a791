package join

import (
	"reflect"
	"testing"

	"sttcp/proxy/protocol/codec"
	"sttcp/proxy/streams/join/follow"
	"sttcp/proxy/streams/join/resume"
	"sttcp/proxy/types/conn"
)

func TestCheckpointKeepsEachField(t *testing.T) {
	waiting := func(seq uint32, data string) (q follow.SegmentQueue) {
		q.Add(conn.Segment{Seq: seq, Data: []byte(data), FIN: true})
		return q
	}
	sample := checkpointState{
		session: []byte("session"), streams: [2]follow.StreamReassembler{{Next: 1, Ahead: waiting(2, "a")}, {Next: 3, Ahead: waiting(4, "b")}},
		held: waiting(5, "c"), noRetry: []string{"192.0.2.1 80"}, reason: "reason", isTrial: true, joins: 6,
		failedServers: resume.FailedServers{Count: 7, At: 8}, balancedOn: 9,
	}
	written := codec.Encode(sample.transcode)
	var read checkpointState
	if err := codec.Decode(written, read.transcode); err != nil || !reflect.DeepEqual(read, sample) {
		t.Errorf("read %+v, %v", read, err)
	}
}
