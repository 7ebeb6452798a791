package join

import (
	"encoding/hex"
	"reflect"
	"testing"

	"sttcp/proxy/protocol/codec"
	"sttcp/proxy/protocol/session"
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
		failedServers: resume.FailedServers{Count: 7, At: 8}, balancedOn: 9, layouts: []byte("layouts"),
	}
	written := codec.Encode(sample.transcode)
	var read checkpointState
	if err := codec.Decode(written, read.transcode); err != nil || !reflect.DeepEqual(read, sample) {
		t.Errorf("read %+v, %v", read, err)
	}
}

// A reload from version 0.5 hands over this checkpoint, of a chunked response whose open chunk lacks three bytes.
func TestCheckpointOfVersion05(t *testing.T) {
	state, err := hex.DecodeString("0282016d19b0ae956ca281000000000000000100000000000000020001000000000100000403020000000000000002013500" +
		"c8010000340112474554202f20485454502f312e310d0a0d0a2f485454502f312e3120323030204f4b0d0a5472616e736665722d456e636f64696e673a20" +
		"6368756e6b65640d0a0d0a00340001010001000100120034000000000000000001")
	if err != nil {
		t.Fatal(err)
	}
	j := newHTTPJoiner(emptyPlane{})
	if err := j.Import(conn.ID{}, 0, Checkpoint{State: state}); err != nil {
		t.Fatal(err)
	}
	if s := j.table.find(conn.ID{}).conn.Session; s.ResumeObstacle() != "" || s.Opaque(session.Responses) != 3 || !s.LacksLayout() {
		t.Errorf("the session has the obstacle %q, and expects %d bytes of a chunk", s.ResumeObstacle(), s.Opaque(session.Responses))
	}
}
