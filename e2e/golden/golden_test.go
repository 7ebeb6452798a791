package golden

import "testing"

func TestOnlyAddedKeysAreCompatible(t *testing.T) {
	const older = `{"a":[{"b":1}]}`
	for newer, want := range map[string]bool{
		`{"a":[{"c":2,"b":1}],"d":3}`: true,
		`{"a":[{"B":1}]}`:             false,
		`{"a":[{"b":"1"}]}`:           false,
		`{"a":{"b":1}}`:               false,
		`{"a":[]}`:                    false,
		`null`:                        false,
		`no JSON`:                     false,
	} {
		if got := extendsJSON([]byte(newer), []byte(older)); got != want {
			t.Errorf("%s: compatible is %t", newer, got)
		}
	}
}
