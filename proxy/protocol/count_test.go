package protocol

import "testing"

func FuzzCountRequests(f *testing.F) {
	for _, input := range []string{"", "a\nb\n", "GET / HTTP/1.1\r\n\r\n", "*1\r\n$4\r\nPING\r\n"} {
		f.Add([]byte(input))
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		if count, _ := CountRequests(input); count < 0 || count > len(input) {
			t.Errorf("%d bytes contain %d requests", len(input), count)
		}
	})
}
