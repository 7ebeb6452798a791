package protocol

import (
	"bytes"
	"encoding/binary"
	"io"
	"net/netip"
	"strings"
	"testing"
	"testing/iotest"

	"sttcp/configs"
)

const (
	addressesV2 = "\xc0\x00\x02\x01\xc0\x00\x02\x02\x9c\x40\x01\xbb"
	named       = "192.0.2.1:40000 192.0.2.2:443"
	nobody      = "invalid AddrPort invalid AddrPort"
	refused     = "an error"
)

// headers has what ReadHeader finds in each header.
var headers = map[string]string{
	"PROXY TCP4 192.0.2.1 192.0.2.2 40000 443\r\n":                named,
	"PROXY TCP6 2001:db8::1 ::ffff:192.0.2.2 40000 443\r\n":       "[2001:db8::1]:40000 192.0.2.2:443",
	startV2 + "\x21\x11\x00\x0c" + addressesV2:                    named,
	startV2 + "\x21\x11\x00\x11" + addressesV2 + "\xea\x00\x02hi": named,

	"PROXY UNKNOWN\r\n":                        nobody,
	startV2 + "\x20\x00\x00\x00":               nobody,
	"PROXY UNKNOWN whatever follows\r\n":       nobody,
	startV2 + "\x20\x11\x00\x0c" + addressesV2: nobody, // LOCAL with addresses
	startV2 + "\x20\x11\x00\x00":               nobody, // LOCAL with only a family
	startV2 + "\x21\x00\x00\x02hi":             nobody, // UNSPEC
	startV2 + "\x21\x12\x00\x0c" + addressesV2: nobody, // UDP

	"GET / HTTP/1.1\r\n":                                         refused,
	"POST / HTTP/1.1\r\n":                                        refused,
	"PROXYX TCP4 192.0.2.1 192.0.2.2 40000 443\r\n":              refused,
	"PROXY TCP4 192.0.2.1 192.0.2.2 40000 443\n":                 refused,
	"PROXY TCP4 2001:db8::1 192.0.2.2 40000 443\r\n":             refused,
	"PROXY UNKNOWN " + strings.Repeat("x", 92) + "\r\n":          refused,
	startV2 + "\x22\x11\x00\x0c" + addressesV2:                   refused, // an unknown command
	startV2 + "\x21\x21\x00\x0c" + addressesV2:                   refused, // too short for IPv6
	startV2 + "\x21\x11\x00\x10" + addressesV2 + "\xea\x00\x02h": refused, // half a TLV
	startV2 + "\x20\x00\x40\x00" + strings.Repeat("x", 0x4000):   refused,
}

func TestReadHeader(t *testing.T) {
	for header, want := range headers {
		whole, inParts := strings.NewReader(header+"rest"), strings.NewReader(header+"rest")
		for _, stream := range []io.Reader{whole, iotest.OneByteReader(inParts)} {
			client, destination, err := ReadHeader(stream)
			got := client.String() + " " + destination.String()
			if err != nil {
				got = refused
			}
			if rest, _ := io.ReadAll(stream); got != want || err == nil && string(rest) != "rest" {
				t.Errorf("%.80q: got %s (%v) and left %.20q, want %s", header, got, err, rest, want)
			}
		}
	}
}

func TestLongestHeaderIsAccepted(t *testing.T) {
	const tlvStart = 3 // the type and the length
	value := make([]byte, longestV2-fixedV2-len(addressesV2)-tlvStart)
	header := binary.BigEndian.AppendUint16([]byte(startV2+"\x21\x11"), longestV2-fixedV2)
	header = binary.BigEndian.AppendUint16(append(header, addressesV2+"\xea"...), uint16(len(value)))
	if _, _, err := ReadHeader(bytes.NewReader(append(header, value...))); err != nil {
		t.Error(err)
	}
}

// The errors reach the log, which must not contain a client's bytes.
func TestHeaderErrorsQuoteNothing(t *testing.T) {
	for _, header := range []string{"PROXY TCP4 private 192.0.2.2 1 2\r\n", "PROXY TCP4 192.0.2.1 192.0.2.2 private 2\r\n"} {
		if _, _, err := ReadHeader(strings.NewReader(header)); err == nil || strings.Contains(err.Error(), "private") {
			t.Errorf("%q: got %v", header, err)
		}
	}
}

// FuzzReadHeader checks that ReadHeader keeps its bound, needs each byte that it takes, and finds what ClientHeader can pass on.
func FuzzReadHeader(f *testing.F) {
	for header := range headers {
		f.Add([]byte(header[:min(len(header), 2*longestV1)]))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		stream := bytes.NewReader(data)
		client, destination, err := ReadHeader(stream)
		taken := len(data) - stream.Len()
		if taken > longestV2 {
			t.Fatalf("it has read %d bytes", taken)
		}
		if err != nil {
			return
		}
		if _, _, err := ReadHeader(bytes.NewReader(data[:taken-1])); err == nil {
			t.Error("it has read beyond the header")
		}
		if client.IsValid() {
			checkPassedOn(t, client, destination)
		}
	})
}

func checkPassedOn(t *testing.T, client, destination netip.AddrPort) {
	for _, version := range []configs.ProxyProtocol{configs.ProxyV1, configs.ProxyV2} {
		from, to, err := ReadHeader(bytes.NewReader(ClientHeader(version, client, destination)))
		if from != client || to != destination {
			t.Errorf("%s: %v and %v have become %v and %v (%v)", version, client, destination, from, to, err)
		}
	}
}
