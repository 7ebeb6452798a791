package world

import (
	"slices"
	"strings"
)

// Setting is one combination of a scenario's parameters, as a list of words such as "ipv6".
type Setting []string

// Has reports whether a setting has a value.
func (s Setting) Has(value string) bool { return slices.Contains(s, value) }

// String returns the name of the scenario's test.
func (s Setting) String() string { return strings.Join(s, "_") }

// Settings returns the setting of each line.
func Settings(lines []string) (list []Setting) {
	for _, line := range lines {
		list = append(list, strings.Fields(line))
	}
	return list
}

// IPv6 reports whether clients and servers use IPv6.
func (s Setting) IPv6() bool { return s.Has("ipv6") }
