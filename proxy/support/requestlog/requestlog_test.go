package requestlog

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"sttcp/configs"
)

func TestFormats(t *testing.T) {
	line := Line{
		Service: "web", Server: "s1", Method: "GET", Path: "/a\"\n\x1b b", Status: 200, Outcome: Complete,
		Bytes: 7, FirstByte: Unknown, LastByte: 12034 * time.Millisecond, WasRetried: true,
	}
	for format, want := range map[configs.LogFormat]string{
		configs.LogText: ` level=INFO msg=request service=web client=- server=s1 request_method=GET uri="/a\"\n\x1b b" ` +
			`status=200 outcome=complete bytes_sent=7 request_time=12.034 retried=true`,
		configs.LogJSON: `"msg":"request","service":"web","client":"-","server":"s1","request_method":"GET","uri":"/a\"\n\u001b b",` +
			`"status":200,"outcome":"complete","bytes_sent":7,"request_time":12.034,"retried":true}`,
	} {
		written := make(chan string, 1)
		New(configs.Log{Requests: true, Format: format}, sinkFunc(func(lines []byte) { written <- string(lines) })).Add(&line)
		got := <-written
		if !strings.HasSuffix(got, want+"\n") || json.Valid([]byte(got)) != (format == configs.LogJSON) {
			t.Errorf("got %s want the end %s", got, want)
		}
	}
}

type sinkFunc func(lines []byte)

func (sinkFunc) Admits(string) bool { return true }

func (f sinkFunc) Write(lines []byte) (int, error) {
	f(lines)
	return len(lines), nil
}

func BenchmarkAdd(b *testing.B) {
	log := New(configs.Log{Requests: true}, sinkFunc(func([]byte) {}))
	line := Line{Service: "web", Client: "10.8.0.10:51234", Server: "s1", Method: "GET", Path: "/small", Status: 200, Outcome: Complete}
	for b.Loop() {
		log.Add(&line)
	}
}
