package events

import (
	"path/filepath"
	"testing"

	"sttcp/e2e/harness/fixtures"
	"sttcp/e2e/harness/lab/labtest"
)

func TestStoredEvents(t *testing.T) {
	// keep makes a buffer load and save the file.
	keep := func(t *testing.T, b *Buffer, dir string) {
		stop, err := b.Keep(filepath.Join(dir, "events"))
		labtest.Must(t, err)
		labtest.Must(t, stop())
	}
	write := func(t *testing.T, dir string) {
		b := NewBuffer()
		b.add(fixtures.Filled[Event]())
		keep(t, b, dir)
	}
	fixtures.Each(t, write, func(t *testing.T, dir string) {
		stored, b := fixtures.Content(t, filepath.Join(dir, "events")), NewBuffer()
		keep(t, b, dir)
		fixtures.Compare(t, stored, fileContent{Ends: b.prev, Events: b.events})
	})
}
