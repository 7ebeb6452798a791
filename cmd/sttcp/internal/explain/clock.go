package explain

import (
	"bytes"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sttcp/proxy/streams/compare"
)

const (
	maxSkew = 10 * time.Second // between a server's clock and the local clock
	// The offset of a server's time zone is a multiple of zoneStep, and at most maxZone.
	zoneStep = 15 * time.Minute
	maxZone  = 14 * time.Hour
)

// textRange is the beginning and the end of a part of the primary's text.
type textRange = [2]int

func overlapsAny(r textRange, others []textRange) bool {
	return slices.ContainsFunc(others, func(other textRange) bool { return r[0] < other[1] && other[0] < r[1] })
}

var (
	unixTime    = prefix(`(\d{10})(?:\d{3}){0,3}(?:\D|\z)`) // in seconds, milliseconds, microseconds or nanoseconds
	compactTime = prefix(`\d{8}[T_-]?\d{6}`)
	timeOfDay   = prefix(`(\d\d?):(\d\d)(?::(\d\d))?`)
	digits      = regexp.MustCompile(`\d+`)
	monthName   = regexp.MustCompile(`Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec`)
)

// arrival records when the primary's text had arrived up to an offset.
type arrival struct {
	at  time.Time
	end int
}

// findClocks sets e.clocks. Each part of the response is compared with its own arrival time, because a server may send for hours without a
// request.
func (e *exchange) findClocks() {
	text := e.text[0]
	for at := e.from; at < len(text); at++ {
		beginsNumber := isDigit(text[at]) && (at == e.from || !isDigit(text[at-1]))
		if !beginsNumber {
			continue
		}
		for e.arrivals[0].end <= at {
			e.arrivals = e.arrivals[1:]
		}
		length, isPresent := readTime(text[e.from:], at-e.from, e.arrivals[0].at)
		if isPresent {
			e.clocks = append(e.clocks, textRange{at, at + length})
		}
		at += length // the minutes and seconds of 08:09:00 are not the time 09:00
	}
	e.arrivals = nil
}

// readTime returns the length of the time that begins at a position, or 0, and whether that time is now.
func readTime(text []byte, at int, now time.Time) (length int, isPresent bool) {
	rest := head(text[at:], longestTime)
	if match := unixTime.FindSubmatch(rest); match != nil {
		seconds, _ := strconv.ParseInt(string(match[1]), 10, 64)
		return len(match[1]), now.Sub(time.Unix(seconds, 0)).Abs() <= maxSkew
	}
	if match := compactTime.Find(rest); match != nil {
		shown, err := time.Parse("20060102150405", string(bytes.Join(digits.FindAll(match, -1), nil)))
		return len(match), err == nil && isNowInSomeZone(shown, now)
	}
	match := timeOfDay.FindSubmatch(rest)
	if match == nil {
		return 0, false
	}
	length = len(match[0])
	hasSeconds := match[3] != nil
	clock := time.Duration((number(match[1])*60+number(match[2]))*60+number(match[3])) * time.Second
	// Without AM and PM, a time of day recurs every 12 hours.
	const day, halfDay = 24 * time.Hour, 12 * time.Hour
	for shown := now.UTC().Truncate(day).Add(clock - 2*day); shown.Before(now.Add(day)); shown = shown.Add(halfDay) {
		if hasSeconds {
			isPresent = isNowInSomeZone(shown, now) && mayBeDateOf(dateBefore(text, at, length), shown)
		} else {
			isPresent = isThisMinute(shown, now)
		}
		if isPresent {
			break
		}
	}
	return length, isPresent
}

func number(text []byte) int {
	n, _ := strconv.Atoi(string(text)) // 0 for no digits
	return n
}

// isNowInSomeZone reports whether a clock somewhere shows this time, which is given as if it were UTC.
func isNowInSomeZone(shown, now time.Time) bool {
	offset := shown.Sub(now)
	zone := offset.Round(zoneStep)
	return zone.Abs() <= maxZone && (offset-zone).Abs() <= maxSkew
}

// isThisMinute is isNowInSomeZone for a time without seconds. It tries only UTC and the trial's own zone, because too many such times are
// the current time somewhere.
func isThisMinute(shown, now time.Time) bool {
	_, offset := now.Zone()
	return slices.ContainsFunc([]time.Duration{0, time.Duration(offset) * time.Second}, func(zone time.Duration) bool {
		age := now.Add(zone).Sub(shown)
		return -maxSkew <= age && age <= time.Minute+maxSkew
	})
}

// dateBefore returns the date that precedes a time of day, if timePatterns has its format.
func dateBefore(text []byte, at, length int) []byte {
	window := tail(text[:at+length], longestTime)
	for _, match := range anyTime.FindAllIndex(window, -1) {
		if clock := len(window) - length; match[0] <= clock && match[1] == len(window) {
			return window[match[0]:clock]
		}
	}
	return nil
}

// mayBeDateOf reports whether a date, with its parts in any order, matches a time. An empty date matches every time.
func mayBeDateOf(date []byte, t time.Time) bool {
	if name := monthName.Find(date); name != nil && string(name) != t.Format("Jan") {
		return false
	}
	whole := number([]byte(t.Format("20060102")))
	hasDay := len(date) == 0
	for _, part := range digits.FindAll(date, -1) {
		switch number(part) {
		case t.Day(), whole:
			hasDay = true
		case int(t.Month()), t.Year(), t.Year() % 100:
		default:
			return false
		}
	}
	return hasDay
}

// unmaskedClock returns the line up to a current timestamp that is equal in both responses and that no mask covers, or nil.
func (e *exchange) unmaskedClock(masks []*regexp.Regexp) []byte {
	const shownBefore = 24
	if len(e.clocks) == 0 {
		return nil
	}
	covered := slices.Clone(e.differences)
	for _, mask := range masks {
		covered = append(covered, compare.MaskedParts(mask, e.text[0])...)
	}
	for _, clock := range e.clocks {
		lastDigit := textRange{clock[1] - 1, clock[1]}
		if overlapsAny(lastDigit, covered) {
			continue
		}
		if strings.EqualFold(compare.HeaderAt(e.text[0], clock[0]), "Last-Modified") {
			continue // the operator has just created the file for this trial
		}
		before := tail(lastLine(e.text[0][e.from:clock[0]]), shownBefore)
		return e.text[0][clock[0]-len(before) : clock[1]]
	}
	return nil
}

// doubtClock records a doubt if both responses of an exchange contain the same current timestamp. It reports only the first such timestamp.
func (t *Trial) doubtClock(e *exchange, masks []*regexp.Regexp) {
	if t.hasClock {
		return
	}
	if clock := e.unmaskedClock(masks); clock != nil {
		t.hasClock = true
		t.Doubt("A response contains the current time: " + quote(clock) + ". If each server reads its own clock for it, the responses " +
			"will differ sooner or later, and the backup is then dropped. If the value is harmless, add a mask for it.")
	}
}
