package checkpoint

import (
	"sttcp/proxy/streams/join"
	"sttcp/takeover/replica"
)

const (
	// batchSize is the size in bytes at which a batch is sent, and the maximum size of one part of a checkpoint.
	batchSize = 256 << 10
	// partHeader is the maximum overhead of a part, in bytes.
	partHeader = 40
)

// batchWriter splits checkpoints into parts and groups the parts into batches.
type batchWriter struct {
	yield     func(batch []byte) bool // it may keep the batch
	parts     []*replica.SessionPart
	size      int  // bytes of parts
	isStopped bool // yield has returned false
}

func (w *batchWriter) add(checkpoint join.Checkpoint) {
	size := len(checkpoint.State)
	for offset := 0; offset == 0 || offset < size; offset += batchSize {
		data := checkpoint.State[offset:min(offset+batchSize, size)]
		w.parts = append(w.parts, &replica.SessionPart{
			Slot: checkpoint.Slot, FromClient: checkpoint.First[0], ToClient: checkpoint.First[1],
			Size: uint32(size), Offset: uint32(offset), Data: data,
		})
		w.size += partHeader + len(data)
		if w.size >= batchSize {
			w.flush()
		}
	}
}

// flush yields the collected parts, if there are any.
func (w *batchWriter) flush() {
	if len(w.parts) > 0 && !w.isStopped {
		w.isStopped = !w.yield(replica.Append(nil, &replica.Batch{Sessions: w.parts}))
	}
	w.parts = nil
	w.size = 0
}
