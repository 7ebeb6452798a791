package protocol

import (
	"bytes"
	"testing"
)

func FuzzHasSeveralCommands(f *testing.F) {
	for _, input := range []string{"", "a\nb\n", "*1\r\n$4\r\nPING\r\n"} {
		f.Add([]byte(input))
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		if HasSeveralCommands(input) && !bytes.Contains(input[:len(input)-1], []byte("\n")) {
			t.Errorf("%q has only one line", input)
		}
	})
}
