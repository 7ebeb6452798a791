// Package fakeclock simulates steps of the wall clock, and reboots, in encoded state.
package fakeclock

import (
	"fmt"
	"regexp"
	"strconv"
)

// Steps are steps of the wall clock in both directions, in years. They keep 29 February a valid date.
var Steps = []int{-8, 8}

var (
	date = regexp.MustCompile(`2\d{3}-\d\d-\d\dT`)
	boot = regexp.MustCompile(`Z_[0-9a-f]{16}_`)
)

// StepWallClock changes the dates in encoded state, as if the wall clock had stepped by some years since the state was written.
func StepWallClock(encoded []byte, years int) []byte {
	return date.ReplaceAllFunc(encoded, func(found []byte) []byte {
		year, _ := strconv.Atoi(string(found[:4])) // the pattern has only digits there
		return fmt.Appendf(nil, "%d%s", year-years, found[4:])
	})
}

// Reboot changes the times of package clock in encoded state, as if the host had rebooted since the state was written.
func Reboot(encoded []byte) []byte { return boot.ReplaceAll(encoded, []byte("Z_000000000000b007_")) }
