package follow

import (
	"fmt"
	"strings"
	"testing"

	"sttcp/configs"
	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

// serviceWithProtocol is a configuration in which the protocol is left open.
const serviceWithProtocol = `
node: {name: g1}
virtual_ips:
  - name: front
    addresses: [{address: 10.9.0.100/24, interface: eth0}]
    services:
      - {name: fuzzed, ports: [7], legs: 1, protocol: %s, servers: [{name: s1, address: 10.9.0.11}, {name: s2, address: 10.9.0.12}]}
`

// An input of FuzzTaps is a list of taps with tapSeparator between them. Each tap begins with four bytes: its direction, the
// signed distances of its sequence and acknowledgement numbers from the stream's end, and the number of skipped bytes.
const (
	tapSeparator = "\xfe"
	nextRequest  = tapSeparator + "\x00\x00\x00\x00"
	nextResponse = tapSeparator + "\x01\x00\x00\x00"
	afterGap     = tapSeparator + "\x00\x05\x00\x09"
	afterLoss    = tapSeparator + "\x01\x00\x30\x00"
)

// decodeTap returns the tap that a part of the input describes, or nil if the part is too short.
func decodeTap(part string, ends [2]uint32) *conn.Tap {
	if len(part) < 4 {
		return nil
	}
	direction := session.Direction(part[0] & 1)
	tap := &conn.Tap{Kind: conn.TapRequest, Acked: ends, Skipped: uint32(part[3])}
	if direction == session.Responses {
		tap.Kind = conn.TapResponse
	}
	tap.Segment = conn.Segment{Seq: ends[direction] + uint32(int8(part[1])), Data: []byte(part[4:])}
	tap.Acked[direction] += uint32(int8(part[2]))
	return tap
}

// FuzzTaps feeds sessions with segments that overlap, leave gaps or were never seen. No stream may move backwards, and a standby
// must be able to read each checkpoint.
func FuzzTaps(f *testing.F) {
	var rules []*session.Config
	for i, seed := range []struct{ protocol, taps string }{
		{"http", nextRequest + "POST / HTTP/1.1\r\nContent-Length: 70\r\n\r\n" + afterGap + "abc" +
			nextResponse + "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n40\r\n" + afterLoss + "\r\n0\r\n\r\n"},
		{"smtp", nextResponse + "220 a\r\n" + nextRequest + "BDAT 30 LAST\r\n" + afterGap + "a"},
		{"imap", nextResponse + "* OK a\r\n" + nextRequest + "a APPEND x {30+}\r\n" + afterGap + "a"},
		{"redis", nextRequest + "*2\r\n$3\r\nGET\r\n$40\r\n" + afterGap + "a" + nextResponse + "$50\r\n"},
		{"hl7", nextRequest + "\x0bMSH|^~\\&|a\r\x1c\r"},
		{"modbus", nextRequest + "\x00\x01\x00\x00\x00\x06\x01\x03\x00\x00\x00\x01"},
	} {
		cfg, err := configs.Parse("f.yaml", fmt.Appendf(nil, serviceWithProtocol, seed.protocol), configs.HostChecks{})
		if err != nil {
			f.Fatal(err)
		}
		rules = append(rules, session.NewConfig(cfg.Service("fuzzed")))
		f.Add(uint8(i), seed.taps)
	}
	f.Fuzz(func(t *testing.T, protocol uint8, input string) {
		config := rules[int(protocol)%len(rules)]
		c := New(conn.ID{}, [2]uint32{firstByte, 7}, config, nil, nil)
		for part := range strings.SplitSeq(input, tapSeparator) {
			before := c.Ends()
			if tap := decodeTap(part, before); tap != nil {
				c.Read(tap)
			}
			if after := c.Ends(); conn.Before(after[0], before[0]) || conn.Before(after[1], before[1]) {
				t.Fatalf("the streams have moved from %v to %v", before, after)
			}
			if c.Size() < 0 {
				t.Fatalf("the size is %d", c.Size())
			}
			if _, err := session.Unmarshal(config, c.Session.Marshal()); err != nil {
				t.Fatalf("the checkpoint is refused: %v", err)
			}
		}
	})
}
