package join

import (
	"strings"
	"testing"

	"sttcp/proxy/protocol/session"
	"sttcp/proxy/types/conn"
)

// BenchmarkRequests measures how many HTTP requests of 1,000 connections one goroutine can follow. That limits a gateway's
// protected requests, however many processors it has. It leaves out the reading of the ring buffer.
func BenchmarkRequests(b *testing.B) {
	const connections, header = 1000, "Some-Header: a value of the usual length\r\n"
	for name, headers := range map[string]int{"short": 0, "browser": 12} {
		b.Run(name, func(b *testing.B) {
			request := []byte("GET /index.html HTTP/1.1\r\nHost: example.org\r\n" + strings.Repeat(header, headers) + "\r\n")
			response := []byte("HTTP/1.1 200 OK\r\n" + strings.Repeat(header, 7) + "Content-Length: 1000\r\n\r\n" + strings.Repeat("x", 1000))
			j := newHTTPJoiner(&keyedPlane{})
			var tap conn.Tap
			for n := 0; b.Loop(); n++ {
				round := n / connections
				tap.ID = conn.ID{Slot: uint32(n % connections)}
				tap.Acked = [2]uint32{uint32(round * len(request)), uint32(round * len(response))}
				tap.Digest.At = tap.Acked[session.Responses]
				tap.Kind = conn.TapRequest
				tap.Segment = conn.Segment{Seq: tap.Acked[session.Requests], Data: request}
				j.Tap(&tap)
				tap.Kind = conn.TapResponse
				tap.Segment = conn.Segment{Seq: tap.Acked[session.Responses], Data: response}
				j.Tap(&tap)
			}
			if s := j.table.find(tap.ID).conn.Session; s.Position() != session.AtBoundary || s.Obstacle() != "" {
				b.Fatalf("the joiner has stopped following: %s", s.Obstacle())
			}
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "requests/s")
		})
	}
}
