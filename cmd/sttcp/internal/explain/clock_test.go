package explain

import (
	"testing"
	"time"
)

func TestFindClocks(t *testing.T) {
	now := time.Date(2027, time.January, 4, 19, 26, 46, 0, time.UTC).In(time.FixedZone("", 3600))
	for text, want := range map[string]bool{
		"|1799090806|":                   true,
		"t=1799090801.25":                true,
		"1799090806123 ms":               true,
		"1799090806123456789":            true,
		"2027-01-04T19:26:46Z":           true,
		"2027-01-05 04:26:45+09:00":      true,
		"20270104T19:26:46":              true,
		"20270104192646Z":                true,
		"20270105T005646":                true,
		"Mon, 04 Jan 2027 19:26:46 GMT":  true,
		"Mon Jan  4 11:26:46 PST 2027":   true,
		"[04/Jan/2027:20:26:46 +0100]":   true,
		"January 4, 2027 at 7:26:46 PM":  true,
		"04.01.2027 20:26:46":            true,
		"it is 19:26:50":                 true,
		"2027-01-04 20:26":               true,
		"1799090000":                     false,
		"17990908061":                    false,
		"41799090806":                    false,
		"2027-01-04T19:20:46Z":           false,
		"2027-01-01T19:26:46Z":           false,
		"2026-01-04T19:26:46Z":           false,
		"20260104192646Z":                false,
		"Thu, 04 Feb 2027 19:26:46 GMT":  false,
		"took 00:19:26, opens at 14:26.": false,
		"2027-01-04":                     false,
	} {
		e := exchange{text: [2][]byte{[]byte(text)}, arrivals: []arrival{{now, len(text)}}}
		if e.findClocks(); (len(e.clocks) > 0) != want {
			t.Errorf("%q has the present time at %v, want %t", text, e.clocks, want)
		}
	}
}
