package compare

import (
	"bytes"
	"math/rand/v2"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/proxy/types/conn"
)

// equalExchanges returns a function that passes a Conn the compare events of a request and of two equal responses from nginx. The
// data plane sends no compare event of the second response.
func equalExchanges() (c *Conn, next func()) {
	request := []byte("GET /small HTTP/1.1\r\nHost: web\r\n\r\n")
	response := [][]byte{[]byte("HTTP/1.1 200 OK\r\nServer: nginx/1.22.1\r\nDate: Sat, 26 Dec 2026 09:00:00 GMT\r\n" +
		"Content-Type: application/octet-stream\r\nContent-Length: 1024\r\nLast-Modified: Sat, 26 Dec 2026 08:00:00 GMT\r\n" +
		"Connection: keep-alive\r\nETag: \"6b2f7a10-400\"\r\nAccept-Ranges: bytes\r\n\r\n"), []byte(strings.Repeat("x", 1024))}
	v, nextRequest := &conn.CompareEvent{Proving: true}, uint32(0)
	c = NewConn(&Config{Boundary: configs.BoundaryHTTP, Masks: idMask}, new(conn.DigestKey), nil, &MemoryBudget{Free: fullBudget}, v)
	return c, func() {
		v.From, v.Seq, v.Data = conn.Client, nextRequest, request
		nextRequest += uint32(len(request))
		c.Observe(v)
		for _, segment := range response {
			v.From, v.Seq, v.Data = 0, v.ContiguousEnd[0], segment
			v.ContiguousEnd[0] += uint32(len(segment))
			v.Delivered, v.Contiguous, v.Releasable = v.ContiguousEnd[0], v.ContiguousEnd[0], v.ContiguousEnd[0]
			c.Observe(v)
		}
		c.Decide(time.Time{})
		v.ContiguousEnd[1], v.EqualTo, v.DigestedTo = v.ContiguousEnd[0], v.ContiguousEnd[0], v.ContiguousEnd[0]
	}
}

func TestEqualResponsesAllocateNothing(t *testing.T) {
	const exchanges = 100
	c, next := equalExchanges()
	next() // its buffers are freed by the next request
	if allocations := testing.AllocsPerRun(exchanges, next); allocations > 0 {
		t.Errorf("an exchange makes %v allocations", allocations)
	}
	if framed := c.bounds.responses.Count(); framed < exchanges {
		t.Errorf("the framer has found %d of %d responses", framed, exchanges)
	}
}

func BenchmarkEqualResponses(b *testing.B) {
	_, next := equalExchanges()
	for b.Loop() {
		next()
	}
}

// BenchmarkBacklog compares the responses of a busy connection that have passed during a reload. Each has masked text.
func BenchmarkBacklog(b *testing.B) {
	masks := []*regexp.Regexp{regexp.MustCompile(`(?m)^X-Server: [^\r\n]*`)}
	var text [2][]byte
	for l, server := range []string{"s1", "s2"} {
		response := "HTTP/1.1 200 OK\r\nX-Server: " + server + "\r\nContent-Length: 140\r\n\r\n" + strings.Repeat("x", 140)
		text[l] = bytes.Repeat([]byte(response), 1000)
	}
	for b.Loop() {
		if UnderMasks(masks, text, [2]int{}, false).Differs {
			b.Fatal("the texts differ")
		}
	}
}

// A copy that another one overwrites could make different responses seem equal.
func TestBuffersAreNotShared(t *testing.T) {
	const copies = 200
	random, budget := rand.New(rand.NewPCG(1, 2)), &MemoryBudget{}
	var kept [copies][]byte
	for range 20 * copies {
		i := random.IntN(copies)
		if data := kept[i]; data != nil {
			if bytes.Count(data, []byte{byte(i)}) != len(data) {
				t.Fatalf("copy %d was overwritten", i)
			}
			budget.free(data)
		}
		length := 1 + random.IntN(1<<random.IntN(18))
		if kept[i] = budget.clone(bytes.Repeat([]byte{byte(i)}, length)); len(kept[i]) != length {
			t.Fatalf("a copy of %d bytes has %d", length, len(kept[i]))
		}
		if cap(kept[i]) > length+length/8+chunkCost || budget.spareSize > maxSpare {
			t.Fatalf("a copy of %d bytes takes %d, and the spare buffers %d", length, cap(kept[i]), budget.spareSize)
		}
	}
}

// A client's tiny window makes the servers send tiny segments.
func TestCopiesCountTheirMemory(t *testing.T) {
	const segments, uncounted = 8000, 4 << 10
	for name, dropped := range map[string]uint32{"all are kept": 0, "the last is kept": segments - 1} {
		copies, counted := make([]streamCopy, 20), 0
		grown := labtest.HeapGrowth(func() {
			budget := &MemoryBudget{Free: 1 << 30}
			for i := range copies {
				for seq := range uint32(segments) {
					copies[i].add(budget, chunk{seq: seq, data: []byte{0}})
				}
				copies[i].dropBefore(budget, dropped)
				counted += copies[i].size
			}
		})
		if grown > counted+len(copies)*uncounted {
			t.Errorf("%s: the copies count %d bytes, but take %d", name, counted, grown)
		}
		runtime.KeepAlive(copies)
	}
}
