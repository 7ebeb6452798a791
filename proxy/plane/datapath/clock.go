package datapath

import (
	"time"

	"golang.org/x/sys/unix"

	"sttcp/proxy/types/conn"
)

// planeClock returns the time of the data plane's coarse clock in milliseconds. No later packet has an earlier time.
func planeClock() uint32 {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC_COARSE, &t) // cannot fail
	return uint32(t.Nano() / int64(time.Millisecond))
}

// monotonic returns exactClock in the data plane's unit: ms that wrap around.
func monotonic() uint32 { return uint32(exactClock().Milliseconds()) }

// exactClock returns the time of CLOCK_MONOTONIC, like bpf_ktime_get_ns.
func exactClock() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &t) // cannot fail
	return time.Duration(t.Nano())
}

// timeOf converts a time of the data plane's clock to wall-clock time.
func timeOf(at uint32) time.Time {
	now := monotonic()
	return time.Now().Add(-conn.Elapsed(now, at))
}

// BootTime returns the time of CLOCK_BOOTTIME in nanoseconds.
func BootTime() uint64 {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &t) // cannot fail
	return uint64(t.Nano())
}
