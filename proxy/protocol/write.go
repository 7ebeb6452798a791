package protocol

import (
	"regexp"
	"slices"
)

// safeMethods are read-only (RFC 9110, 9.2.1), according to IANA's registry of methods.
var safeMethods = []string{"GET", "HEAD", "OPTIONS", "TRACE", "PROPFIND", "QUERY", "REPORT", "SEARCH"}

func isSafe(method []byte) bool { return slices.Contains(safeMethods, string(method)) }

var methodAndTarget = regexp.MustCompile(`\A([A-Z]+) [/h]`)

// IsWrite reports whether a client's bytes begin like an HTTP/1 request whose method is not safe. Commands of other protocols
// can look the same. TestDuplicateWrites compares this function with the data plane's.
func IsWrite(request []byte) bool {
	match := methodAndTarget.FindSubmatch(request)
	return match != nil && !isSafe(match[1])
}
