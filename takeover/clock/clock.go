package clock

import (
	"encoding/json"
	"fmt"
	"hash/fnv"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Reading is a time of a host's CLOCK_MONOTONIC.
type Reading struct {
	Boot      uint64 // identifies the clock; 0: there is no reading
	SinceBoot time.Duration
}

// start is one moment by Go's monotonic clock and by the kernel's. Both advance at the same rate.
var start, startReading = readBoth()

func readBoth() (time.Time, Reading) {
	boot := bootID()
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &t) // cannot fail
	return time.Now(), Reading{boot, time.Duration(t.Nano())}
}

func bootID() uint64 {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil { // a gateway cannot start on such a host
		return 0
	}
	hash := fnv.New64a()
	hash.Write(id)
	return hash.Sum64()
}

// ReadingAt returns the reading of this host's clock at t, which must come from time.Now.
func ReadingAt(t time.Time) Reading {
	return Reading{startReading.Boot, startReading.SinceBoot + t.Sub(start)}
}

// At is the inverse of ReadingAt.
func At(sinceBoot time.Duration) time.Time {
	now := time.Now() // unlike start, it shows the wall clock after the latest step
	return now.Add(sinceBoot - ReadingAt(now).SinceBoot)
}

// offsets contains, by Reading.Boot, the time.Duration by which this host's clock is ahead of another gateway's clock.
var offsets sync.Map

// Learn records that another gateway's clock has this reading now. The delay of the message makes that gateway's times seem a
// little later than they are.
func Learn(r Reading) { offsets.Store(r.Boot, ReadingAt(time.Now()).SinceBoot-r.SinceBoot) }

// layout has a fixed width, so that a file can reserve room for any time.
const layout = "2006-01-02T15:04:05.000000000Z"

// Format encodes a time as text of a fixed length, without spaces.
func Format(t time.Time) string {
	var r Reading
	if hasReading := t != t.Round(0); hasReading {
		r = ReadingAt(t)
	}
	return fmt.Sprintf("%s_%016x_%016x", t.UTC().Format(layout), r.Boot, uint64(r.SinceBoot))
}

// Parse reads what Format wrote.
func Parse(text string) (time.Time, error) {
	var boot, sinceBoot uint64
	date, reading, _ := strings.Cut(text, "_")
	wall, err := time.Parse(layout, date)
	if err == nil {
		_, err = fmt.Sscanf(reading, "%x_%x", &boot, &sinceBoot)
	}
	if err != nil {
		return time.Time{}, fmt.Errorf("invalid time %q: %w", text, err)
	}
	return convert(wall, Reading{boot, time.Duration(sinceBoot)}), nil
}

// convert implements the table in the package comment.
func convert(wall time.Time, r Reading) time.Time {
	switch offset, hasResponded := offsets.Load(r.Boot); {
	case r.Boot == 0: // a constant, such as the zero time
		return wall
	case r.Boot == startReading.Boot:
		return At(r.SinceBoot)
	case hasResponded:
		return At(r.SinceBoot + offset.(time.Duration))
	}
	now := time.Now()
	return now.Add(min(0, wall.Sub(now)))
}

// Time is a time.Time that is encoded in JSON with Format. Use it for each stored time on which a decision depends.
type Time struct{ time.Time }

// Of returns t as a Time.
func Of(t time.Time) Time { return Time{t} }

// MarshalJSON implements json.Marshaler.
func (t Time) MarshalJSON() ([]byte, error) { return json.Marshal(Format(t.Time)) }

// UnmarshalJSON implements json.Unmarshaler.
func (t *Time) UnmarshalJSON(encoded []byte) (err error) {
	var text string
	if err := json.Unmarshal(encoded, &text); err != nil {
		return err
	}
	t.Time, err = Parse(text)
	return err
}
