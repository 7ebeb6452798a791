package compare

import (
	"bytes"
	"time"
)

// A sample has at most this many bytes of each response before and after the first byte that differs.
const sampleBefore, sampleAfter = 1 << 10, 2 << 10

// DifferenceSample is a difference that no mask covered. It contains client data, so it must not reach a log or a file.
type DifferenceSample struct {
	At      time.Time `json:"at"`
	Client  string    `json:"client"`  // address and port, or "-" if unknown
	Place   string    `json:"place"`   // see Difference
	Servers [2]string `json:"servers"` // their names, or "-" if unknown
	// Text holds the response of each of Servers from the beginning of the line that differs. Each text may end anywhere, because
	// the rest was too long or had not arrived. Both are empty if the gateway had no copy of the bytes.
	Text [2][]byte `json:"text"`
}

// excerpts returns DifferenceSample.Text for the difference at which a match stopped.
func excerpts(text [2][]byte, match MaskedComparison) (parts [2][]byte) {
	if !match.Differs {
		return parts
	}
	var before [2]int
	for l, at := range match.Equal {
		before[l] = at - (bytes.LastIndexByte(text[l][:at], '\n') + 1)
	}
	if max(before[0], before[1]) > sampleBefore { // cut after any masked text, so that both parts begin at the same place
		identical := min(sampleBefore, match.Equal[0]-match.Masked[0])
		before = [2]int{identical, identical}
	}
	for l, at := range match.Equal {
		parts[l] = bytes.Clone(text[l][at-before[l] : min(at+sampleAfter, len(text[l]))])
	}
	return parts
}
