package announce

import (
	"bytes"
	"net/netip"
	"testing"
)

// FuzzAnswered checks that any frame from the network yields either no address, or an address that the frame contains.
func FuzzAnswered(f *testing.F) {
	for _, address := range []string{"10.0.0.1", "fd00::1"} {
		for _, frame := range claims(netip.MustParseAddr(address), mac{}) {
			f.Add(frame)
		}
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		if ip := answered(frame); ip.IsValid() && !bytes.Contains(frame, ip.AsSlice()) {
			t.Errorf("the frame does not contain %v", ip)
		}
	})
}
