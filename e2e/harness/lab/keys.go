package lab

import "strings"

// UsualKeys returns the keys that a test's service with this text needs in addition. Unless the test says otherwise, a service has
// two legs, or one with protocol: http, and is not stateful.
func UsualKeys(service string) (keys []string) {
	has := func(key string) bool { return strings.Contains(service, key) }
	if !has("legs:") && !has("protocol: http") && !has("stateful: true") {
		keys = append(keys, "legs: 2")
	}
	if !has("stateful:") {
		keys = append(keys, "stateful: false")
	}
	return keys
}
