package join

import (
	"bytes"
	"fmt"
	"reflect"
	"testing"

	"sttcp/e2e/golden"
	"sttcp/proxy/conn"
	"sttcp/proxy/protocol/codec"
)

func TestGoldenCheckpoint(t *testing.T) {
	waiting := func(seq uint32, data string) queue {
		return queue{segments: []conn.Segment{{Seq: seq, Data: []byte(data), FIN: true}}, size: len(data)}
	}
	sample := exported{
		session: []byte("session"), streams: [2]stream{{next: 1, ahead: waiting(2, "a")}, {next: 3, ahead: waiting(4, "b")}},
		held: waiting(5, "c"), noRetry: []string{"192.0.2.1 80"}, reason: "reason", isTrial: true, joins: 6,
		casualties: casualties{count: 7, at: 8}, balancedOn: 9,
	}
	written := codec.Encode(sample.transcode)
	stored := golden.File(t, fmt.Sprint("checkpoint-", CheckpointVersion), written)
	if !bytes.HasPrefix(written, stored) { // former versions skip further variables at the end
		t.Errorf("this version writes %q in place of %q: increase CheckpointVersion", written, stored)
	}
	var read exported
	if err := codec.Decode(stored, read.transcode); err != nil || !reflect.DeepEqual(read, sample) {
		t.Errorf("read %+v, %v", read, err)
	}
}
