package events

import (
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"sttcp/takeover/statefile"
)

const (
	fileSlot   = 512 << 10     // bytes; the file has two slots
	maxContent = fileSlot - 64 // bytes; the oldest events are dropped to fit
	maxDaemons = 100           // number of previous daemons whose Cursors stay valid
	// saveAfter delays the write after an event, which batches the writes. It also keeps the disk free during a failover,
	// when clients are waiting for a decision about servers to be stored.
	saveAfter = time.Second
)

// fileContent is the content of the file, as JSON.
type fileContent struct {
	Ends   []Cursor `json:"ends"`   // the last event of each daemon, oldest first
	Events []Event  `json:"events"` // without gaps, up to the last of Ends
}

// Keep makes the buffer persistent. It loads the events of previous daemons from path, and from then on saves new events there. Call it
// once, before the first call of Since. stop saves the remaining events, closes the file, and returns the error of that last write.
func (b *Buffer) Keep(path string) (stop func() error, err error) {
	file, err := statefile.OpenSized(path, fileSlot)
	if err != nil {
		return nil, err
	}
	if saved := file.Content(); saved != nil {
		var prev fileContent
		if err := json.Unmarshal(saved, &prev); err != nil {
			return nil, errors.Join(fmt.Errorf("read events from %s: %w", path, err), file.Close())
		}
		b.continueAfter(prev)
	}
	stopped := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		for isDue := true; isDue; isDue = b.awaitUnsaved(stopped) { // the first write makes this daemon's Cursors valid
			_ = b.save(file.Write) // logging the error would trigger another write; the next event retries
		}
	})
	return func() error {
		close(stopped)
		writer.Wait()
		return errors.Join(b.save(file.WriteUnsynced), file.Close()) // no fsync: the lease could expire during a slow reload
	}, nil
}

// continueAfter puts the events of previous daemons before those of this one.
func (b *Buffer) continueAfter(prev fileContent) {
	b.mu.Lock()
	defer b.mu.Unlock()
	own := b.events
	b.events = lastOf(prev.Events, maxEvents)
	b.prev = lastOf(prev.Ends, maxDaemons)
	b.last = 0
	for _, end := range b.prev {
		b.last = max(b.last, end.Seq)
	}
	for _, e := range own {
		b.add(e)
	}
}

// awaitUnsaved waits until an event is due to be written. It returns false if stopped is closed first.
func (b *Buffer) awaitUnsaved(stopped <-chan struct{}) bool {
	select {
	case <-b.unsaved:
	case <-stopped:
		return false
	}
	select {
	case <-time.After(saveAfter):
		return true
	case <-stopped:
		return false
	}
}

// save writes as many of the last events as fit into the file.
func (b *Buffer) save(write func([]byte) error) error {
	b.mu.Lock()
	c := fileContent{Ends: b.ends(), Events: b.events} // add does not change stored events
	b.mu.Unlock()
	for {
		encoded, err := json.Marshal(c)
		if err != nil {
			return fmt.Errorf("encode events: %w", err)
		}
		if len(encoded) <= maxContent || len(c.Events) == 0 {
			return write(encoded)
		}
		c.Events = lastOf(c.Events, len(c.Events)*3/4)
	}
}
