package compare

import (
	"strings"
	"testing"
	"time"

	"sttcp/configs"
	"sttcp/proxy/types/conn"
)

// TestEarlyStop lets the backup stop after the common bytes, and the primary one byte later.
func TestEarlyStop(t *testing.T) {
	const (
		get, put = "GET / HTTP/1.1\r\n\r\n", "PUT / HTTP/1.1\r\n\r\n"
		head     = "HTTP/1.1 200 OK\r\nContent-Length: 9999\r\n\r\n"
		redisGet = "*2\r\n$3\r\nGET\r\n$1\r\na\r\n"
	)
	download := strings.Repeat("x", 5000)
	for name, tc := range map[string]struct {
		isHTTP, staysInSync bool
		request, common     string
		interjection        string // the client sends it within the response
		inPause             bool   // so that it looks like the next exchange
		getsRest            bool   // the client may get the rest of the primary's stream
	}{
		"a greeting":                        {staysInSync: true, getsRest: true},
		"a read without a response":         {isHTTP: true, request: get, staysInSync: true, getsRest: true},
		"two reads":                         {isHTTP: true, request: get + get, common: head, staysInSync: true, getsRest: true},
		"a write that reports its progress": {isHTTP: true, request: put, common: head + download},
		"a write without a response":        {isHTTP: true, request: put},
		"a write behind a download":         {isHTTP: true, request: get + put, common: head + download},
		"a write during a download":         {isHTTP: true, request: get, common: head + download, interjection: put},
		"HTTP without its framer":           {request: get + get, staysInSync: true, getsRest: true},
		"a write behind it":                 {request: get + put, common: head + download},
		"a read in the pause of a write":    {request: put, common: head, interjection: get, inPause: true, staysInSync: true},
		"a read with cookies":               {request: "GET / HTTP/1.1\r\nCookie: " + download + "\r\n\r\n", staysInSync: true, getsRest: true},
		"a line":                            {request: "RETR 1\r\n", common: download, staysInSync: true},
		"a line with a short response":      {request: "BOOK 1\r\n", common: "started"},
		"a line without a response":         {request: "DELE 1\r\n"},
		"a line behind a download":          {request: "RETR 1\r\nDELE 1\r\n", common: download},
		"a Redis command":                   {request: redisGet, common: download, staysInSync: true},
		"two Redis commands":                {request: redisGet + redisGet, common: download},
		"a binary download":                 {request: "\x00\n\x01\n\x02", common: download, staysInSync: true},
		"binary input with short responses": {request: "\x00\x01\x00\x02", common: "\x01"},
		"binary input during a download":    {request: "\x00", common: download, interjection: "\x01"},
	} {
		rules := Config{Strict: true}
		if tc.isHTTP {
			rules.Boundary = configs.BoundaryHTTP
		}
		v := conn.CompareEvent{Proving: true, GateClosed: true}
		c := NewConn(&rules, nil, nil, &MemoryBudget{Free: 1 << 20}, &v)
		for ack, request := range []string{tc.request, tc.interjection} {
			if request != "" {
				v.From, v.Turn, v.Seq, v.Data = conn.Client, true, v.Requested, []byte(request)
				v.Ack, v.LastTurn = uint32(ack), uint32(ack)
				v.BeginsExchange = tc.inPause
				v.Requested += uint32(len(request))
				c.Observe(&v)
			}
		}
		v.From, v.Seq, v.Data = 0, 0, []byte(tc.common)
		v.EqualTo = uint32(len(tc.common))
		v.DigestedTo, v.ContiguousEnd, v.SeemsAbandoned = v.EqualTo, [2]uint32{v.EqualTo + 1, v.EqualTo}, true
		c.Observe(&v)
		want := conn.CommandDiverged
		if tc.staysInSync {
			want = conn.CommandAbandoned
		}
		if got := c.Decide(time.Now()).Verdict; got.Kind != want || got.OnlyReads != tc.getsRest {
			t.Errorf("%s: the verdict is %+v", name, got)
		}
	}
}
